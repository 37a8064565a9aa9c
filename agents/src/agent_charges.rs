//! Limits how often a failing invocation uses up a budget, and tells its caller what it has cost.
//!
//! An attempt is *charged* when it has used some of a capacity quota. A router sends one invocation as several jobs with
//! the same idempotency key, so the charges are kept for each invocation, and outlive its jobs.

use crate::agent_event::{Effect, Job, JobId, Work};
use leasehold_model::Tick;
use leasehold_model::error::{CallError, Refusal};
use std::collections::BTreeMap;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// The most charged attempts of one invocation.
const MAX_ATTEMPTS: u32 = 3;
/// How long charges are remembered: far longer than a router pauses between attempts.
const KEPT: Duration = Duration::from_secs(60);
/// The most invocations that are remembered. An invocation that still has an unanswered job is kept even beyond this.
const MAX_KEPT: usize = 256;

/// What the jobs of one invocation share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InvocationId {
    /// Hashes of the key, method and payload.
    Keyed([u64; 3]),
    Single(JobId),
}

impl InvocationId {
    fn of(job: &Job) -> Self {
        let Work::Invoke { method, payload, key: Some(key) } = &job.work else { return Self::Single(job.id) };
        Self::Keyed([key.as_bytes(), method.as_bytes(), payload].map(xxh3_64))
    }
}

/// One invocation that was charged.
#[derive(Debug)]
struct Charged {
    id: InvocationId,
    /// Its unanswered jobs, and until when their callers wait.
    jobs: BTreeMap<JobId, Tick>,
    attempts: u32,
    amounts: BTreeMap<String, u64>,
    /// Why its last attempt failed. `None` if that attempt had an answer.
    failure: Option<String>,
    kept_until: Tick,
}

impl Charged {
    /// Adds the charges to `refusal`. The returned refusal is retried by routers if and only if the original would be.
    fn explain(&self, kind: &str, refusal: Refusal) -> Refusal {
        let amounts: Vec<_> = self.amounts.iter().map(|(name, amount)| format!("{amount} of quota {name}")).collect();
        let attempts = self.attempts;
        let plural = if attempts == 1 { "" } else { "s" };
        let charges = format!("the call was charged {} for {attempts} attempt{plural}", amounts.join(" and "));

        if let Refusal::AppFault { kind, why } = refusal {
            Refusal::AppFault { kind, why: format!("{charges}; {why}") }
        } else if let Refusal::AppUnavailable { kind, why } = refusal {
            Refusal::AppUnavailable { kind, why: format!("{charges}; {why}") }
        } else if let Refusal::StoreUnavailable { why } = refusal {
            Refusal::StoreUnavailable { why: format!("{charges}; {why}") }
        } else if let Refusal::Overloaded { .. } | Refusal::QuotaExhausted(_) = refusal {
            // These refusals have no text field for the charges, and a caller would conclude from them that nothing was
            // used. So they are wrapped in a refusal that has one.
            let kind = kind.to_owned();
            let why = format!("{charges}; {}; then {refusal}", self.failure());
            let is_final = matches!(&refusal, Refusal::QuotaExhausted(exhausted) if !exhausted.waited);
            if is_final { Refusal::AppFault { kind, why } } else { Refusal::AppUnavailable { kind, why } }
        } else {
            refusal
        }
    }

    fn failure(&self) -> &str {
        self.failure.as_deref().unwrap_or("its answer came too late or could not be stored")
    }
}

/// The charged invocations, oldest first.
#[derive(Debug, Default)]
pub(super) struct Charges(Vec<Charged>);

impl Charges {
    /// Notes a new job, which may repeat a charged invocation.
    pub(super) fn asked(&mut self, now: Tick, job: &Job) {
        self.0.retain(|charged| !charged.jobs.is_empty() || now < charged.kept_until);
        if let Some(charged) = self.find(job) {
            charged.jobs.insert(job.id, job.until);
        }
    }

    /// Counts an attempt of `job`. `queue` may hold repeats of it.
    pub(super) fn add<'a>(
        &mut self,
        now: Tick,
        job: &'a Job,
        queue: impl Iterator<Item = &'a Job>,
        amounts: BTreeMap<String, u64>,
    ) {
        if self.find(job).is_none() {
            if self.0.len() >= MAX_KEPT
                && let Some(oldest) = self.0.iter().position(|charged| charged.jobs.is_empty())
            {
                self.0.remove(oldest);
            }
            let repeats = queue.filter(|queued| job.work.key().is_some() && queued.work == job.work);
            let jobs = repeats.chain([job]).map(|job| (job.id, job.until)).collect();
            let id = InvocationId::of(job);
            self.0.push(Charged { id, jobs, attempts: 0, amounts: BTreeMap::new(), failure: None, kept_until: now });
        }

        let charged = self.find(job).expect("it was just added");
        charged.attempts += 1;
        charged.failure = None;
        charged.kept_until = now.plus(KEPT);
        for (resource, amount) in amounts {
            let total = charged.amounts.entry(resource).or_default();
            *total = total.saturating_add(amount);
        }
    }

    /// Notes why the last attempt of `job` failed.
    pub(super) fn failed(&mut self, job: &Job, why: &str) {
        if let Some(charged) = self.find(job) {
            charged.failure = Some(why.to_owned());
        }
    }

    /// The refusal for `job`, if its invocation has had all its attempts. [`Self::report`] adds the charges.
    pub(super) fn used_up(&mut self, kind: &str, job: &Job) -> Option<Refusal> {
        let charged = self.find(job).filter(|charged| charged.attempts >= MAX_ATTEMPTS)?;
        Some(Refusal::AppFault { kind: kind.to_owned(), why: charged.failure().to_owned() })
    }

    /// Puts the charges into the refusals among `effects`, and forgets the invocations that are over.
    pub(super) fn report(&mut self, now: Tick, kind: &str, effects: &mut [Effect]) {
        for effect in effects {
            let Effect::Answer(job, answer) = effect else { continue };
            let Some(at) = self.0.iter().position(|charged| charged.jobs.contains_key(job)) else { continue };
            let charged = &mut self.0[at];

            let caller_waits = charged.jobs.remove(job).is_some_and(|until| now < until);
            // Once the attempts are used up, repeats do not prolong the refusal.
            if charged.attempts < MAX_ATTEMPTS {
                charged.kept_until = now.plus(KEPT);
            }

            let is_decided = matches!(answer, Ok(_) | Err(CallError::Refused(Refusal::InvocationRejected { .. })));
            if let Err(CallError::Refused(refusal)) = answer {
                *refusal = charged.explain(kind, refusal.clone());
            }
            if (is_decided && caller_waits) || matches!(charged.id, InvocationId::Single(_)) {
                self.0.remove(at);
            }
        }
    }

    fn find(&mut self, job: &Job) -> Option<&mut Charged> {
        // Most agents have no charges, and need not hash the payload.
        if self.0.is_empty() {
            return None;
        }

        let id = InvocationId::of(job);
        self.0.iter_mut().find(|charged| charged.id == id)
    }
}
