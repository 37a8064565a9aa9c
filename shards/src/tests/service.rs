//! A handler that follows a script and logs its callbacks.

use crate::{Handler, Lease, Lost, Refusal, lock};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const SECOND: Duration = Duration::from_secs(1);
pub const FOREVER: Duration = Duration::from_secs(86_400);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Begin,
    Loaded,
    /// `on_promoted` took a prepared state. `Loaded` follows.
    Promoted,
    Refused,
    Revoked,
    /// `on_revoked` ended with a write that the database accepted.
    Flushed,
    /// `on_revoked` ended with a write that the database refused.
    FlushRefused,
    Lost(Lost),
    TaskEnded,
}

#[derive(Debug, Clone)]
pub struct Line {
    pub host: &'static str,
    pub lease: Lease,
    pub step: Step,
    pub at: Instant,
}

/// What all hosts share: the log, and a database that records the highest epoch of each shard.
#[derive(Default)]
pub struct Journal {
    pub lines: Mutex<Vec<Line>>,
    pub epochs: Mutex<BTreeMap<u32, u64>>,
}

impl Journal {
    pub fn all(&self, host: &str, step: Step) -> Vec<Line> {
        lock(&self.lines).iter().filter(|line| line.host == host && line.step == step).cloned().collect()
    }

    #[track_caller]
    pub fn only(&self, host: &str, step: Step) -> Line {
        let lines = self.all(host, step);
        assert_eq!(lines.len(), 1, "{host} {step:?} in {:?}", self.steps());
        lines[0].clone()
    }

    pub fn steps(&self) -> Vec<Step> {
        lock(&self.lines).iter().map(|line| line.step).collect()
    }
}

#[derive(Debug, Clone, Default)]
pub struct Script {
    pub load: Duration,
    /// `None`: it does not prepare.
    pub prepare: Option<Duration>,
    /// Every load and preparation fails.
    pub refuse_all: bool,
    pub flush: Duration,
    pub refuse: Option<(u32, &'static str)>,
    pub panic: Option<(u32, Step)>,
}

#[derive(Clone, Default)]
pub struct Service {
    pub name: &'static str,
    pub journal: Arc<Journal>,
    pub script: Arc<Mutex<Script>>,
}

impl Service {
    pub fn script(&self) -> MutexGuard<'_, Script> {
        lock(&self.script)
    }

    pub fn log(&self, lease: &Lease, step: Step) -> Script {
        lock(&self.journal.lines).push(Line { host: self.name, lease: lease.clone(), step, at: Instant::now() });
        let script = self.script().clone();
        assert!(script.panic != Some((lease.shard(), step)), "a bug in the service");
        script
    }

    fn write(&self, lease: &Lease) -> Result<(), u64> {
        let mut epochs = lock(&self.journal.epochs);
        let recorded = epochs.entry(lease.shard()).or_default();
        *recorded = lease.epoch().max(*recorded);
        if *recorded == lease.epoch() { Ok(()) } else { Err(*recorded) }
    }
}

impl Handler for Service {
    type State = Mutex<Vec<&'static str>>;

    async fn on_assigned(&self, lease: &Lease) -> Result<Self::State, Refusal> {
        let script = self.log(lease, Step::Begin);
        let refused = script.refuse.filter(|(shard, _)| *shard == lease.shard()).map(|(_, why)| why);
        if let Some(why) = refused.or(script.refuse_all.then_some("no database")) {
            self.log(lease, Step::Refused);
            return Err(Refusal::elsewhere(why));
        }
        self.write(lease).map_err(Refusal::fenced)?;
        sleep(script.load).await;
        self.log(lease, Step::Loaded);
        Ok(Mutex::default())
    }

    async fn on_prepare(&self, _: u32) -> Result<Self::State, Refusal> {
        let script = self.script().clone();
        sleep(script.prepare.ok_or(Refusal(crate::handler::Objection::DoesNotPrepare))?).await;
        if script.refuse_all { Err(Refusal::elsewhere("no database")) } else { Ok(Mutex::default()) }
    }

    async fn on_promoted(&self, lease: &Lease, state: Self::State) -> Result<Self::State, Refusal> {
        self.log(lease, Step::Promoted);
        self.write(lease).map_err(Refusal::fenced)?;
        self.log(lease, Step::Loaded);
        Ok(state)
    }

    async fn on_revoked(&self, lease: &Lease, _: Self::State) {
        sleep(self.log(lease, Step::Revoked).flush).await;
        self.log(lease, if self.write(lease).is_ok() { Step::Flushed } else { Step::FlushRefused });
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        self.log(lease, Step::Lost(why));
    }

    fn load(&self, state: &Self::State) -> u32 {
        lock(state).len().try_into().unwrap()
    }
}
