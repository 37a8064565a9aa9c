//! Gathers what executors know of the user's code for the local page: rates, durations, ends, errors and live objects.
//!
//! For rates and durations, executors report only totals since their start. So the page keeps their last answers, and
//! takes the difference to the next ones. Each difference is an *interval*, and the figures cover the intervals of the
//! last [`WINDOW`].
//!
//! Executors themselves remember the ends of the last ten minutes, their last errors and their live objects. The page
//! only merges those.

use super::{Error, Parameters, Shared, parameters};
use crate::operator::list::why_left_out;
use axum::Json;
use leasehold_model::ExecutorId;
use leasehold_objects_calls::{EndCounts, LiveSummary, MethodStatistics, Subject};
use leasehold_objects_storage::Error as CallError;
use serde_json::{Value, json};
use std::cmp::Reverse;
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
/// The most errors that are shown of one subject.
const MAX_ERRORS: usize = 20;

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
    /// The ends of the last ten minutes, by the last answers.
    ends: Merged<Vec<(Subject, EndCounts)>>,
    /// The live objects, by the last answers.
    live: Merged<LiveSummary>,
}

/// The answers of all executors, as one.
#[derive(Default)]
struct Merged<T> {
    all: T,
    /// For each executor that has not answered, the reason.
    unknown: Vec<String>,
}

impl<T: Default> Merged<T> {
    fn of(answers: BTreeMap<ExecutorId, Result<T, CallError>>, add: fn(&mut T, T)) -> Self {
        let mut merged = Self::default();
        for answer in answers.into_values() {
            match answer {
                Ok(part) => add(&mut merged.all, part),
                Err(error) => merged.unknown.push(why_left_out(&error)),
            }
        }
        merged
    }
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
            json!({ "count": method.count, "median_ms": median, "p99_ms": p99 })
        };

        let methods = Vec::from_iter(sum(self.totals.values()).iter().map(|(name, total)| {
            let count = |interval: &Interval| interval.runs.get(name).map_or(0, |it| it.count);
            let runs = Vec::from_iter(self.intervals.iter().map(count));
            let total = figures(total);
            let recent = recent.get(name).map(figures);
            json!({ "kind": name.0, "method": name.1, "total": total, "recent": recent, "runs": runs })
        }));
        let seconds = Vec::from_iter(self.intervals.iter().map(|interval| interval.length.as_secs_f64()));
        let Merged { all: LiveSummary { kinds, largest }, unknown } = &self.live;
        let live = json!({ "kinds": kinds, "largest": largest, "unknown": unknown });
        let ends = self.report_ends();
        json!({ "methods": methods, "seconds": seconds, "unknown": self.unknown, "ends": ends, "live": live })
    }

    fn report_ends(&self) -> Value {
        let mut sums = BTreeMap::<&Subject, EndCounts>::new();
        for (subject, counts) in &self.ends.all {
            sums.entry(subject).or_default().add(*counts);
        }

        let items = Vec::from_iter(sums.iter().map(|(subject, counts)| json!({ "of": subject, "counts": counts })));
        json!({ "items": items, "unknown": self.ends.unknown })
    }
}

pub(super) async fn figures(local: Shared) -> Result<Json<Value>, Error> {
    let mut samples = local.methods.lock().await;
    if samples.taken.is_none_or(|at| at.elapsed() >= PAUSE) {
        let (owners, table) = local.connections.namespace().await?.ask_all_owners(local.options.https.clone()).await?;
        let asked = Instant::now();
        let (methods, ends, live) = tokio::join!(
            owners.method_statistics(&table, PATIENCE),
            owners.recent_ends(&table, PATIENCE),
            owners.live_summaries(&table, PATIENCE),
        );
        samples.note(asked, methods);
        samples.ends = Merged::of(ends, Vec::extend);
        samples.live = Merged::of(live, LiveSummary::add);
    }
    Ok(Json(samples.report()))
}

/// The last errors of one subject, on all executors. The latest is first.
pub(super) async fn errors(local: Shared, query: Parameters<Subject>) -> Result<Json<Value>, Error> {
    let subject = parameters(query)?;
    let (owners, table) = local.connections.namespace().await?.ask_all_owners(local.options.https.clone()).await?;
    let Merged { all: mut items, unknown } =
        Merged::of(owners.last_errors(&table, subject, PATIENCE).await, Vec::extend);

    items.sort_by_key(|error| Reverse(error.evidence.at_ms));
    items.truncate(MAX_ERRORS);
    Ok(Json(json!({ "items": items, "unknown": unknown })))
}
