//! The thread that samples a blocked service. It has a runtime of its own, because the service's may not run at all.

use super::polls::{Polls, Step};
use crate::Error;
use leasehold_model::unit::{End, RUST_STALL_TIMEOUT};
use leasehold_objects_storage::strikes::{
    Blockage, BlockageLog, Culprit, FIRST_SAMPLE_AFTER, Running, SAMPLE_EVERY, Sample, Silence, store_strike,
};
use leasehold_objects_storage::{AnyShards, Settings};
use leasehold_rpc::platform::{CoreMeter, CoreUse, ProcessId};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep};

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

        findings.pass_until(Instant::now(), None);
        if let Some(culprit) = self.culprit(&findings)
            && end == End::Hung
        {
            if let Err(error) = self.strike(&culprit).await {
                tracing::warn!(kind = &*culprit.work.kind, key = &*culprit.work.key, %error, "a strike is not stored");
            }
            self.shards.note_strike();
        }
        self.shards.note_culprit(false);
    }

    async fn keep_looking(&self, findings: &mut Findings) -> Infallible {
        let mut probe = self.service.spawn(async {});
        let mut meter = CoreMeter::new(ProcessId::of(std::process::id()));
        loop {
            sleep(SAMPLE_EVERY).await;
            let step = self.polls.longest_step(FIRST_SAMPLE_AFTER);
            let cores = if step.is_some() { meter.look() } else { None };
            findings.pass_until(Instant::now(), cores);

            let is_runtime_blocked = !probe.is_finished();
            if !is_runtime_blocked {
                probe = self.service.spawn(async {});
            }
            match step {
                Some(step) => findings.see(Some(step)),
                None if is_runtime_blocked => findings.see(self.polls.any_step()),
                None => findings.clear(),
            }

            self.shards.note_blocker(findings.blocker.as_ref().map(describe));
            self.shards.note_culprit(self.culprit(findings).is_some());
        }
    }

    fn culprit(&self, findings: &Findings) -> Option<Culprit> {
        if self.settings.holds_keys { findings.culprit(self.polls.silence()) } else { None }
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
    fn pass_until(&mut self, now: Instant, cores: Option<CoreUse>) {
        let passed = self.looked_at.replace(now).map_or(Duration::ZERO, |last| now - last);
        self.blockage.pass(passed, cores);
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

    fn culprit(&self, silence: Duration) -> Option<Culprit> {
        let silence = Silence { lasted: silence, stall_timeout: RUST_STALL_TIMEOUT };
        let has_stopped_heartbeats = self.blocker.is_some();
        if has_stopped_heartbeats { self.blockage.culprit(silence) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_objects_storage::strikes::Sort;

    const LONG_STEP: Duration = Duration::from_secs(3);

    /// Lets `gap` pass, and then sees the same step as before.
    fn look(findings: &mut Findings, gap: Duration, has_stopped_heartbeats: bool) {
        let running = Running {
            run: 1,
            kind: "room".into(),
            key: "a".into(),
            name: "open".into(),
            work: Some(Sort::Open),
            off_main_thread: true,
        };
        findings.pass_until(findings.looked_at.unwrap_or_else(Instant::now) + gap, None);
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
        assert_eq!(after_a_long_step(true).culprit(LONG_STEP).unwrap().place, "open");
        assert_eq!(after_a_long_step(false).culprit(LONG_STEP), None);
    }

    #[test]
    fn c10_a_step_that_outlasts_a_pause_of_the_process_is_not_blamed_for_it() {
        let mut findings = after_a_long_step(true);
        let pause = Duration::from_secs(31);
        look(&mut findings, pause, true);
        assert_eq!(findings.culprit(LONG_STEP + pause), None);
    }
}
