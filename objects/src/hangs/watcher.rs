//! The thread that samples a blocked service. It has a runtime of its own, because the service's may not run at all.

use super::polls::{Polls, Step};
use crate::Error;
use leasehold_model::unit::End;
use leasehold_objects_storage::strikes::{
    Blockage, BlockageLog, Culprit, FIRST_SAMPLE_AFTER, Running, SAMPLE_EVERY, Sample, store_strike,
};
use leasehold_objects_storage::{AnyShards, Settings};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep};

/// A longer time between two looks means that the whole process was paused.
const LONGEST_GAP: Duration = Duration::from_millis(1500);
/// The unit waits 4 s for a strike.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// Watches `polls` and the current runtime, until the process leaves the cluster.
pub(crate) fn start(polls: Arc<Polls>, shards: AnyShards, settings: Settings) {
    let watcher = Watcher { polls, shards, settings, service: Handle::current() };
    let cannot_start = |error: io::Error| tracing::warn!(%error, "code that blocks will be neither named nor held");
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(watcher.run()),
        Err(error) => cannot_start(error),
    };
    if let Err(error) = thread::Builder::new().name("leasehold-watch".to_owned()).spawn(run) {
        cannot_start(error);
    }
}

struct Watcher {
    polls: Arc<Polls>,
    shards: AnyShards,
    settings: Settings,
    service: Handle,
}

impl Watcher {
    async fn run(self) {
        let mut findings = Findings::default();
        let end = tokio::select! {
            biased;
            () = self.shards.left() => return,
            end = self.shards.end_by_unit() => end,
            never = self.keep_looking(&mut findings) => match never {},
        };

        findings.pass_until(Instant::now());
        if let Some(culprit) = self.culprit(&findings)
            && end == End::Hung
            && let Err(error) = self.strike(&culprit).await
        {
            tracing::warn!(kind = &*culprit.work.kind, key = &*culprit.work.key, %error, "a strike is not stored");
        }
        self.shards.note_culprit(false);
    }

    async fn keep_looking(&self, findings: &mut Findings) -> Infallible {
        let mut probe = self.service.spawn(async {});
        loop {
            sleep(SAMPLE_EVERY).await;
            findings.pass_until(Instant::now());

            let is_runtime_blocked = !probe.is_finished();
            if !is_runtime_blocked {
                probe = self.service.spawn(async {});
            }
            match self.polls.longest_step(FIRST_SAMPLE_AFTER) {
                Some(step) => findings.see(Some(step)),
                None if is_runtime_blocked => findings.see(self.polls.any_step()),
                None => findings.clear(),
            }

            self.shards.note_blocker(findings.blocker.as_ref().map(describe));
            self.shards.note_culprit(self.culprit(findings).is_some());
        }
    }

    fn culprit(&self, findings: &Findings) -> Option<Culprit> {
        if self.settings.holds_keys { findings.culprit() } else { None }
    }

    /// The connections of the store belong to the blocked runtime, so this opens its own.
    async fn strike(&self, culprit: &Culprit) -> Result<(), Error> {
        let mut settings = self.settings.clone();
        settings.connect_timeout = CONNECT_WITHIN;
        let database = settings.connect().await?;
        database.store().follow(self.shards.timeline());

        let namespace = self.settings.namespace.as_deref().unwrap_or(self.shards.cluster());
        store_strike(&**database.store(), namespace, culprit).await;
        Ok(())
    }
}

fn describe(Running { kind, key, name, .. }: &Running) -> String {
    format!("{name} of {kind} {key:?}")
}

/// What the looks have shown of the present blockage.
#[derive(Default)]
struct Findings {
    blockage: Blockage,
    /// The code that has stopped the heartbeats.
    blocker: Option<Running>,
    log: BlockageLog,
    looked_at: Option<Instant>,
}

impl Findings {
    fn pass_until(&mut self, now: Instant) {
        let passed = self.looked_at.replace(now).map_or(Duration::ZERO, |last| now - last);
        if passed > LONGEST_GAP {
            // The unit may find the process hung because of the pause, and not because of the step.
            self.clear();
        }
        self.blockage.pass(passed);
    }

    /// The service is blocked: by `step`, or else by code of no key.
    fn see(&mut self, step: Option<Step>) {
        self.blocker = step.as_ref().filter(|it| it.has_stopped_heartbeats).map(|it| it.running.clone());
        self.blockage.see(Sample { running: step.map(|it| it.running), ..Sample::default() });
        if let Some(sample) = self.blockage.take_sample_to_log() {
            self.log.name(sample);
        }
    }

    fn clear(&mut self) {
        self.blockage = Blockage::default();
        self.blocker = None;
    }

    fn culprit(&self) -> Option<Culprit> {
        let has_stopped_heartbeats = self.blocker.is_some();
        if has_stopped_heartbeats { self.blockage.culprit() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_objects_storage::strikes::Sort;

    /// Lets `gap` pass, and then sees the same step as before.
    fn look(findings: &mut Findings, gap: Duration, has_stopped_heartbeats: bool) {
        let running =
            Running { run: 1, kind: "room".into(), key: "a".into(), name: "open".into(), work: Some(Sort::Open) };
        findings.pass_until(findings.looked_at.unwrap_or_else(Instant::now) + gap);
        findings.see(Some(Step { running, has_stopped_heartbeats }));
    }

    fn after_a_long_step(has_stopped_heartbeats: bool) -> Findings {
        let mut findings = Findings::default();
        for _ in 0..12 {
            look(&mut findings, SAMPLE_EVERY, has_stopped_heartbeats);
        }
        findings
    }

    #[test]
    fn c10_a_long_step_is_the_culprit_only_if_it_has_stopped_the_heartbeats() {
        assert_eq!(after_a_long_step(true).culprit().unwrap().place, "open");
        assert_eq!(after_a_long_step(false).culprit(), None);
    }

    #[test]
    fn c10_a_step_that_outlasts_a_pause_of_the_process_is_not_blamed_for_it() {
        let mut findings = after_a_long_step(true);
        look(&mut findings, Duration::from_secs(31), true);
        assert_eq!(findings.culprit(), None);
    }
}
