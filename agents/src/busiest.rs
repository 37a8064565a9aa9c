//! The busiest shards of an executor, as a bounded number of series.
//!
//! Agents are not counted: their names may be secrets, and metrics need no token.

use leasehold_model::ShardId;
use leasehold_model::poison::abort_or_recover;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Calls are counted in windows of this length. The last complete one is shown.
const WINDOW: Duration = Duration::from_secs(15);
/// How many shards are shown.
const SHOWN: usize = 10;

/// Counts calls by shard.
#[derive(Debug, Default)]
pub struct Busiest(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    /// When the current window began.
    began: Option<Instant>,
    current: Window,
    /// The last complete window. It is shared, so that a scrape sorts it without the lock that calls take.
    complete: Arc<Window>,
}

/// The calls of each shard. The shard count bounds its size.
type Window = HashMap<ShardId, u32>;

impl Busiest {
    /// Counts one call.
    pub fn count(&self, shard: ShardId) {
        let mut windows = self.windows();
        let calls = windows.current.entry(shard).or_default();
        *calls = calls.saturating_add(1);
    }

    /// Locks the windows, and begins a new one if the current one is over.
    fn windows(&self) -> MutexGuard<'_, Windows> {
        let mut windows = self.0.lock().unwrap_or_else(abort_or_recover);
        let now = Instant::now();

        let end = *windows.began.get_or_insert(now) + WINDOW;
        if now >= end + WINDOW {
            *windows = Windows { began: Some(now), ..Windows::default() };
        } else if now >= end {
            windows.complete = Arc::new(std::mem::take(&mut windows.current));
            windows.began = Some(end);
        }
        windows
    }
}

impl Collector for Busiest {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let window = Arc::clone(&self.windows().complete);
        let mut top: Vec<_> = window.iter().map(|(shard, calls)| (Reverse(*calls), shard)).collect();
        top.sort_unstable();

        let help = format!("Invocations a second of the {SHOWN} busiest shards in the last complete {WINDOW:?}.");
        let mut metric = encoder.encode_descriptor(
            "leasehold_executor_busiest_shard_calls_per_second",
            &help,
            None,
            MetricType::Gauge,
        )?;
        for (Reverse(calls), shard) in top.into_iter().take(SHOWN) {
            let rate = f64::from(calls) / WINDOW.as_secs_f64();
            metric.encode_family(&[("shard", shard.to_string())])?.encode_gauge(&rate)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::ExecutorMetrics;
    use prometheus_client::encoding::prometheus_text::encode;
    use prometheus_client::registry::Registry;

    #[tokio::test(start_paused = true)]
    async fn a_hot_shard_is_found_among_many_in_ten_series_and_forgotten_when_it_cools() {
        let mut registry = Registry::default();
        let busiest = ExecutorMetrics::register(&mut registry).busiest;
        let series = || {
            let name = "leasehold_executor_busiest_shard_calls_per_second";
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            text.lines().filter_map(|line| line.strip_prefix(name).map(str::to_owned)).collect::<Vec<_>>()
        };
        for n in 0..6000 {
            busiest.count(ShardId(n % 50));
            if n >= 3000 && n % 10 == 0 {
                busiest.count(ShardId(77));
            }
        }
        tokio::time::advance(WINDOW).await;
        let shards = series();
        assert_eq!((shards.len(), shards[0].as_str()), (SHOWN, r#"{shard="77"} 20.0"#));
        tokio::time::advance(WINDOW).await;
        assert!(series().is_empty());
    }
}
