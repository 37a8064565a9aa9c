//! A histogram of durations. The one of `prometheus_client` takes a lock and does not show its buckets. This one counts
//! with atomics, and its buckets can be read for the operator's page.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const BOUNDS: usize = 16;
/// The upper ends of buckets, in seconds.
pub(super) type Bounds = [f64; BOUNDS];
/// The count of each bucket. The last one has no upper end.
pub(super) type Buckets = [u64; BOUNDS + 1];

/// A histogram of durations. Clones share their counts.
#[derive(Debug, Clone)]
pub(crate) struct Times(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    bounds: &'static Bounds,
    buckets: [AtomicU64; BOUNDS + 1],
    sum_us: AtomicU64,
}

impl Times {
    pub(super) fn new(bounds: &'static Bounds) -> Self {
        Self(Arc::new(Counts { bounds, buckets: Default::default(), sum_us: AtomicU64::new(0) }))
    }

    pub fn observe(&self, time: Duration) {
        let Counts { bounds, buckets, sum_us } = &*self.0;
        let seconds = time.as_secs_f64();
        buckets[bounds.partition_point(|bound| *bound < seconds)].fetch_add(1, Ordering::Relaxed);
        sum_us.fetch_add(time.as_micros().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn buckets(&self) -> Buckets {
        self.0.buckets.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

impl TypedMetric for Times {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Times {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        let counts = self.buckets();
        let sum = Duration::from_micros(self.0.sum_us.load(Ordering::Relaxed));
        let buckets = Vec::from_iter(self.0.bounds.iter().copied().chain([f64::INFINITY]).zip(counts));
        encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
