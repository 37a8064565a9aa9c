//! Works out the rates and durations of methods for the local page.
//!
//! Executors report only totals since their start. So the page keeps their last answers, and takes the difference to
//! the next ones. Each difference is an *interval*, and the figures cover the intervals of the last [`WINDOW`].

use super::{Error, Shared};
use axum::Json;
use leasehold_model::ExecutorId;
use leasehold_objects_calls::MethodStatistics;
use leasehold_rpc::manager::Manager;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The least time between two polls of the executors, however many viewers the page has.
const PAUSE: Duration = Duration::from_millis(1500);
/// The figures cover at most this time.
const WINDOW: Duration = Duration::from_secs(60);
/// How long an executor may take to answer. A silent one delays the figures of all by this long.
const PATIENCE: Duration = Duration::from_secs(2);

/// Statistics by kind and method.
type Methods = BTreeMap<(Arc<str>, Arc<str>), MethodStatistics>;

#[derive(Default)]
pub(super) struct Samples {
    taken: Option<Instant>,
    /// The last answer of each executor.
    totals: BTreeMap<ExecutorId, Methods>,
    /// For each executor that has not answered, the reason.
    unknown: Vec<String>,
    /// The oldest is first.
    intervals: VecDeque<Interval>,
}

/// The time between two polls of the executors.
struct Interval {
    began: Instant,
    length: Duration,
    /// What ran in it, on all executors.
    runs: Methods,
}

fn sum<'a>(parts: impl Iterator<Item = &'a Methods>) -> Methods {
    let mut all = Methods::new();
    for (name, part) in parts.flatten() {
        all.entry(name.clone()).or_default().add(part);
    }
    all
}

fn since(totals: &Methods, earlier: &Methods) -> Methods {
    let none = MethodStatistics::default();
    totals.iter().map(|(name, total)| (name.clone(), total.since(earlier.get(name).unwrap_or(&none)))).collect()
}

impl Samples {
    fn note(&mut self, now: Instant, answers: BTreeMap<ExecutorId, Result<Vec<MethodStatistics>, impl ToString>>) {
        let named = |it: MethodStatistics| ((it.kind.clone(), it.method.clone()), it);
        let earlier = std::mem::take(&mut self.totals);
        self.unknown.clear();
        for (id, answer) in answers {
            match answer {
                Ok(methods) => {
                    self.totals.insert(id, methods.into_iter().map(named).collect());
                }
                Err(why) => self.unknown.push(why.to_string()),
            }
        }

        // Only an executor that has answered both times counts for the interval.
        let runs = Vec::from_iter(self.totals.iter().filter_map(|(id, it)| Some(since(it, earlier.get(id)?))));
        if let Some(began) = self.taken.replace(now) {
            self.intervals.push_back(Interval { began, length: now - began, runs: sum(runs.iter()) });
        }
        self.intervals.retain(|interval| now - interval.began <= WINDOW);
    }

    fn report(&self) -> Value {
        let recent = sum(self.intervals.iter().map(|interval| &interval.runs));
        let figures = |method: &MethodStatistics| {
            let quantile_ms = |share| method.quantile(share).map(|time| time.as_secs_f64() * 1000.0);
            let median = quantile_ms(0.5);
            let p99 = quantile_ms(0.99);
            json!({ "count": method.count, "failed": method.failed, "median_ms": median, "p99_ms": p99 })
        };

        let methods = Vec::from_iter(sum(self.totals.values()).iter().map(|(name, total)| {
            let count = |interval: &Interval| interval.runs.get(name).map_or(0, |it| it.count);
            let runs = Vec::from_iter(self.intervals.iter().map(count));
            let total = figures(total);
            let recent = recent.get(name).map(figures);
            json!({ "kind": name.0, "method": name.1, "total": total, "recent": recent, "runs": runs })
        }));
        let seconds = Vec::from_iter(self.intervals.iter().map(|interval| interval.length.as_secs_f64()));
        json!({ "methods": methods, "seconds": seconds, "unknown": self.unknown })
    }
}

pub(super) async fn figures(local: Shared) -> Result<Json<Value>, Error> {
    let mut samples = local.methods.lock().await;
    if samples.taken.is_none_or(|at| at.elapsed() >= PAUSE) {
        let namespace = local.connections.namespace().await?;
        let (ask, status) = namespace.cluster().await?;
        let table = ask.answer(ask.manager().routing()).await?.table;
        let owners = namespace.ask_owners(&status, local.options.https.clone()).await?;
        let asked = Instant::now();
        samples.note(asked, owners.method_statistics(&table, PATIENCE).await);
    }
    Ok(Json(samples.report()))
}
