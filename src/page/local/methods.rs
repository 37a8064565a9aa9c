//! The methods' rates and durations. Executors count since their start, so a rate needs two of their answers.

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

/// The least time between two questions to the executors, however many people look.
const PAUSE: Duration = Duration::from_millis(1500);
/// The figures cover at most this time.
const WINDOW: Duration = Duration::from_secs(60);
/// A silent executor holds up the others' figures for so long.
const PATIENCE: Duration = Duration::from_secs(2);

/// By kind and method.
type Methods = BTreeMap<(Arc<str>, Arc<str>), MethodStatistics>;

#[derive(Default)]
pub(super) struct Samples {
    taken: Option<Instant>,
    /// The last answer of each executor.
    totals: BTreeMap<ExecutorId, Methods>,
    /// Why the others have given none.
    unknown: Vec<String>,
    /// When each began, how long it was, and what ran in it. The oldest is first.
    intervals: VecDeque<(Instant, Duration, Methods)>,
}

fn sum<'a>(parts: impl Iterator<Item = &'a Methods>) -> Methods {
    let mut all = Methods::new();
    parts.flatten().for_each(|(name, part)| all.entry(name.clone()).or_default().add(part));
    all
}

fn since(totals: &Methods, earlier: &Methods) -> Methods {
    let none = MethodStatistics::default();
    totals.iter().map(|(name, total)| (name.clone(), total.since(earlier.get(name).unwrap_or(&none)))).collect()
}

impl Samples {
    fn note(&mut self, now: Instant, answers: BTreeMap<ExecutorId, Result<Vec<MethodStatistics>, impl ToString>>) {
        self.unknown = answers.values().filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
        let named = |it: MethodStatistics| ((it.kind.clone(), it.method.clone()), it);
        let totals = answers.into_iter().filter_map(|(id, it)| Some((id, it.ok()?.into_iter().map(named).collect())));
        let earlier = std::mem::replace(&mut self.totals, totals.collect());
        let runs = Vec::from_iter(self.totals.iter().filter_map(|(id, it)| Some(since(it, earlier.get(id)?))));
        self.intervals.extend(self.taken.replace(now).map(|began| (began, now - began, sum(runs.iter()))));
        self.intervals.retain(|(began, ..)| now - *began <= WINDOW);
    }

    fn report(&self) -> Value {
        let recent = sum(self.intervals.iter().map(|(.., runs)| runs));
        let figures = |it: &MethodStatistics| {
            let [median, p99] = [0.5, 0.99].map(|share| it.quantile(share).map(|time| time.as_secs_f64() * 1000.0));
            json!({ "count": it.count, "failed": it.failed, "median_ms": median, "p99_ms": p99 })
        };
        let methods = Vec::from_iter(sum(self.totals.values()).iter().map(|(name, total)| {
            let runs = Vec::from_iter(self.intervals.iter().map(|(.., runs)| runs.get(name).map_or(0, |it| it.count)));
            let (total, recent) = (figures(total), recent.get(name).map(figures));
            json!({ "kind": name.0, "method": name.1, "total": total, "recent": recent, "runs": runs })
        }));
        let seconds = Vec::from_iter(self.intervals.iter().map(|(_, length, _)| length.as_secs_f64()));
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
