//! The lease thread, which keeps this process in the cluster.
//!
//! A busy or blocked service must not delay a renewal, so the lease has a thread and a runtime of its own. The thread
//! runs the *lease holder*: the actor `LeaseHolder`, which registers and renews. [`Link`] passes the actor's orders to
//! the service's [`Host`], and [`forward`] passes the service's answers back.
//!
//! The same thread keeps a copy of the routing table up to date. If a unit (`shard-manager up`) has started this
//! process, the thread also reports to that unit.

use crate::handler::Objection;
use crate::host::Host;
use crate::member::Member;
use crate::presence::Presence;
use crate::unit::Unit;
use crate::{Error, Handler, Lost, Refusal, isolate, lock, routing};
use actix::Addr;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use leasehold_actors::holder::host::{HostWork, ShardHost};
use leasehold_actors::holder::lease_holder::{HolderParts, LeaseHolder, Progressed, Shutdown};
use leasehold_actors::holder::lease_metrics::LeaseMetrics;
use leasehold_actors::holder::message::{Cleared, Fenced, FromHost, Recover, Sweep};
use leasehold_actors::identity_file::IdentityFile;
use leasehold_actors::identity_folder::{self, IdentityFolder};
use leasehold_actors::lease_key::fresh_follower;
use leasehold_actors::quotas::QuotasExt;
use leasehold_model::backoff::Backoff;
use leasehold_model::error::CallError;
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::{HostEvent, Loss, Settings};
use leasehold_model::message::Condition;
use leasehold_model::problem::Problems;
use leasehold_model::progress::{Advice, Progress};
use leasehold_model::protocol::Deregistration;
use leasehold_model::refusal::Class;
use leasehold_model::set::Holdings;
use leasehold_model::timeline::Timeline;
use leasehold_model::{Address, ShardEpoch, ShardId, Tick};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::platform::Platform;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

/// How often the service's load is counted.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How long the tasks of objects get to stop, after `Member::last_work_time` has passed.
const LAST_WORK_SLACK: Duration = Duration::from_secs(2);
/// The most shards that one message reports as released.
const CLEARED_BATCH: usize = 1024;

/// Everything that the lease thread owns.
pub(crate) struct LeaseThread<H: Handler> {
    pub(crate) host: Arc<Host<H>>,
    pub(crate) keeper: FenceKeeper,
    pub(crate) settings: Settings,
    pub(crate) dialer: Dialer,
    pub(crate) managers: Vec<Address>,
    pub(crate) identity_file: Option<Arc<IdentityFile>>,
    /// The temporary folder of the identity file, if the service has named no file.
    pub(crate) identity_folder: Option<IdentityFolder>,
    pub(crate) presence: Option<Presence>,
    pub(crate) unit: Option<Unit>,
}

impl<H: Handler> LeaseThread<H> {
    pub(crate) fn spawn(self) -> Result<(), Error> {
        let failed = |error| Error::Failed(format!("cannot start the lease thread: {error}"));
        let thread = std::thread::Builder::new().name("lease-holder".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    LocalSet::new().block_on(&runtime, async { self.with_identity_file().await.run().await })
                }
                Err(error) => drop(self.host.member.left.set(Err(failed(error)))),
            }
        });
        thread.map(drop).map_err(failed)
    }

    /// Takes an identity file in the temporary folder, unless there is one already. If that fails, the process joins
    /// without one, which only delays its successor after a crash.
    async fn with_identity_file(mut self) -> Self {
        // On a platform without a boot id, an identity file proves nothing.
        if self.identity_file.is_some() || Platform::current().boot_id().is_none() {
            return self;
        }

        if let Err(error) = self.take_temporary_identity_file().await {
            tracing::warn!(%error, "no temporary folder for the identity file; set identity_file for quick restarts");
        }
        identity_folder::remove_stale(&std::env::temp_dir()).await;
        self
    }

    async fn take_temporary_identity_file(&mut self) -> io::Result<()> {
        // The key differs from a holder's, because the application of a killed holder may still run.
        let identity = &self.host.member.identity;
        let key = format!("library {} {} {}", self.settings.managers, identity.cluster, identity.name);
        let folder = IdentityFolder::take(&key)?;

        let file = IdentityFile::lock(&folder.identity_file(), Some(std::process::id()), Duration::ZERO).await?;
        self.identity_file = Some(Arc::new(file));
        self.identity_folder = Some(folder);
        Ok(())
    }

    /// Holds the lease until the process leaves, and follows the routing table until the last handle is dropped.
    pub(crate) async fn run(mut self) {
        let stopped = Stopped(Arc::clone(&self.host));
        let member = &stopped.0.member;
        let managers = self.dial();

        let presence = OptionFuture::from(self.presence.take().map(|presence| presence.follow(member)));
        let other_managers = if self.unit.is_some() { Some(routing::follow_managers(member, &managers)) } else { None };
        let other_managers = OptionFuture::from(other_managers);
        let unit = OptionFuture::from(self.unit.take().map(|unit| unit.follow(&stopped.0)));

        let folder = self.identity_folder.take();

        let membership = async {
            // `unit` is dropped when `hold` returns. That closes its connection, which tells the unit that the executor
            // has left.
            let left = tokio::select! {
                left = self.hold() => left,
                Some(never) = unit => match never {},
                Some(never) = OptionFuture::from(folder.as_ref().map(IdentityFolder::keep_fresh)) => match never {},
            };
            if let Some(folder) = folder {
                folder.release(member.joined.initialized());
            }
            member.left.set(left).ok();
            member.dropped.wait().await;
        };

        tokio::select! {
            () = membership => {}
            Some(never) = presence => match never {},
            Some(never) = other_managers => match never {},
            never = routing::follow(member, &managers) => match never {},
        }
    }

    fn dial(&self) -> Managers {
        Managers::dial(self.dialer.clone(), &self.managers)
    }

    /// Runs the lease holder until the process has left the cluster, and every assignment has finished.
    async fn hold(self) -> Result<(), Error> {
        if let Some(predecessor) = self.identity_file.as_ref().and_then(|file| file.predecessor.as_ref()) {
            tokio::select! {
                result = self.deregister(predecessor) => result?,
                _ = self.host.member.leaving.wait() => return Ok(()),
            }
        }

        let managers = Arc::new(self.dial().without_deadline());
        // The identity file stays locked until this function returns, after the last callback.
        let Self { host, keeper, settings, identity_file, .. } = self;
        let member = &host.member;

        // Makes the id and key of each registration, and records them so that a successor can deregister it.
        let file = identity_file.as_ref().map(Arc::downgrade);
        let mint = move || {
            let life = fresh_follower();
            if let Some(file) = file.as_ref().and_then(std::sync::Weak::upgrade) {
                file.record(&life);
            }
            life
        };
        let parts = HolderParts {
            settings,
            identity: member.identity.clone(),
            mint: Box::new(mint),
            seed: rand::random(),
            keeper,
            clock: Arc::clone(&member.clock),
            current: member.life.clone(),
            quotas: member.quotas.clone(),
            host: Box::new(Link { host: Arc::clone(&host) }),
            metrics: LeaseMetrics::register(
                &mut lock(&member.metrics),
                member.fence.clone(),
                Arc::clone(&member.clock),
            ),
        };
        member.quotas.register_metrics(&mut lock(&member.metrics));

        let (mut lease_holder, mut exit) = LeaseHolder::new(parts, managers);
        if let Some(why) = member.why_unfit() {
            lease_holder.begin_unfit(&why);
        }
        let lease_holder = lease_holder.launch();

        let stop = stop_when_leaving(&host, &lease_holder, identity_file.as_deref());
        let exit = tokio::select! {
            exit = exit.ended() => exit,
            (never, ()) = futures::future::join(forward(member, &lease_holder), stop) => match never {},
        };

        host.lose_all();
        host.finish_all().await;
        Error::check(exit)
    }

    /// Ends the registration of the last process that used the identity file, so that its shards are free at once.
    async fn deregister(&self, predecessor: &Deregistration) -> Result<(), Error> {
        let Settings { registration_patience: patience, call_deadline_floor, managers: tried, .. } = &self.settings;
        let managers = self.dial().deadline(*call_deadline_floor);
        let began = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

        loop {
            match managers.deregister(predecessor.clone()).await {
                Ok(()) => return Ok(()),
                // Usually the predecessor's registration has ended already. If the reason applies to this process too,
                // its own registration will be refused next and report the error.
                Err(CallError::Refused(refusal)) if refusal.class() != Class::Retry => {
                    tracing::debug!(executor = %predecessor.executor, %refusal, "the predecessor was not deregistered");
                    return Ok(());
                }
                // Waiting does not mend a refused certificate. This process's own registration reports it.
                Err(error) if error.is_certificate_refused() => return Ok(()),
                Err(error) if began.elapsed() >= *patience => {
                    return Err(Error::Unreachable(format!(
                        "no manager at {tried} answered within {patience:?}: {error}"
                    )));
                }
                Err(_) => sleep(backoff.next(rand::random())).await,
            }
        }
    }
}

/// Ends every lease and wakes `run_until` if the thread stops in any unplanned way.
struct Stopped<H: Handler>(Arc<Host<H>>);

impl<H: Handler> Drop for Stopped<H> {
    fn drop(&mut self) {
        self.0.lose_all();
        self.0.member.left.set(Err(Error::Failed("the lease thread stopped; every shard is lost".to_owned()))).ok();
    }
}

/// Samples the load until the process begins to leave, and then stops the lease holder in order.
async fn stop_when_leaving<H: Handler>(
    host: &Arc<Host<H>>,
    lease_holder: &Addr<LeaseHolder>,
    identity_file: Option<&IdentityFile>,
) {
    let member = &host.member;
    tokio::select! {
        _ = member.leaving.wait() => {}
        // Sampling ends early only if the service's runtime has shut down. Then no callback can run.
        _ = isolate::spawn(host, sample(Arc::clone(host))) => {}
    }
    if let Some(file) = identity_file {
        file.mark_leaving();
    }

    // The tasks of objects may still run after all shards are handed over, and they can use quotas only while the
    // process has its lease. So keep the lease until those tasks end.
    let needs_quotas = member.leaving.initialized() && member.quotas.has_any();
    lease_holder.do_send(FromHost(HostEvent::NeedsQuotas(needs_quotas)));
    lease_holder.do_send(Shutdown);

    // Those tasks enforce their own deadline. This timeout matters only if the service's runtime hangs.
    timeout(member.last_work_time.saturating_add(LAST_WORK_SLACK), member.last_work.join()).await.ok();
    lease_holder.do_send(FromHost(HostEvent::NeedsQuotas(false)));
}

/// Counts the service's load at intervals, until the process has left.
async fn sample<H: Handler>(host: Arc<Host<H>>) {
    while timeout(SAMPLE_EVERY, host.member.left.wait()).await.is_err() {
        host.sample();
    }
}

/// Passes the service's fitness and answers on to the lease holder. `do_send` loses a message only if that actor has
/// ended.
async fn forward(member: &Member, holder: &Addr<LeaseHolder>) -> Infallible {
    let mut unfit = member.unfit.subscribe();
    let mut aside = member.aside.subscribe();
    let mut partitions = member.partitions.subscribe();
    partitions.mark_changed();
    let send_fitness = || holder.do_send(FromHost(member.why_unfit().map_or(HostEvent::Fit, HostEvent::Unfit)));

    loop {
        tokio::select! {
            Ok(()) = unfit.changed() => send_fitness(),
            Ok(()) = aside.changed() => {
                holder.do_send(FromHost(HostEvent::StepsAside(aside.borrow().is_some())));
                send_fitness();
            }
            Ok(()) = partitions.changed() => {
                if let Some(count) = *partitions.borrow() {
                    holder.do_send(FromHost(HostEvent::Partitions(count)));
                }
            }
            answers = member.answers() => {
                for ((shard, epoch), answer) in answers {
                    send_answer(holder, shard, epoch, answer);
                }
                holder.do_send(Progressed);
            }
        }
    }
}

/// Tells the lease holder whether the service has accepted an assignment.
fn send_answer(holder: &Addr<LeaseHolder>, shard: ShardId, epoch: ShardEpoch, answer: Result<(), Refusal>) {
    match answer {
        Ok(()) => holder.do_send(FromHost(HostEvent::Accepted { shard, epoch })),
        Err(Refusal(Objection::Fenced(recorded))) if recorded <= ShardEpoch::GREATEST_FLOOR.get() => {
            let recorded = ShardEpoch::new(recorded.max(epoch.get())).ok();
            holder.do_send(Fenced { shard, held: epoch, recorded });
        }
        Err(Refusal(Objection::Dropped)) => holder.do_send(FromHost(HostEvent::Dropped { shard, epoch })),
        // A `Fenced` whose epoch is too high for the manager to exceed also ends up here. It is reported as an ordinary
        // refusal, so that an operator sees the reason.
        Err(refusal) => holder.do_send(FromHost(HostEvent::Refused { shard, epoch, reason: refusal.to_string() })),
    }
}

/// The service as the lease holder sees it.
struct Link<H: Handler> {
    host: Arc<Host<H>>,
}

impl<H: Handler> ShardHost for Link<H> {
    fn lease_live(&self) {
        self.host.member.joined.set(()).ok();
    }

    fn recover(&self, Recover { shards }: Recover) -> HostWork {
        for (shard, epoch) in shards {
            self.host.assign(shard, epoch);
        }
        Box::pin(async { Ok(()) })
    }

    fn lost(&self, shards: &[(ShardId, ShardEpoch)], why: Loss) {
        let why = if why == Loss::EpochChanged { Lost::EpochChanged } else { Lost::LeaseEnded };
        for (shard, _) in shards {
            self.host.lose(*shard, why);
        }
    }

    /// Hands the shards over, and reports them in batches as they finish.
    ///
    /// The grace in the `Sweep` is ignored. This thread cannot stop the service's running calls, so even a lost shard
    /// waits for them, up to the host's own grace.
    fn sweep(&self, Sweep { id, shards, cleared, .. }: Sweep) -> HostWork {
        let revoke = |(shard, _)| self.host.revoke(shard).map(move |()| shard);
        let mut finished = shards.into_iter().map(revoke).collect::<FuturesUnordered<_>>().ready_chunks(CLEARED_BATCH);
        Box::pin(async move {
            while let Some(shards) = finished.next().await {
                if cleared.send(Cleared { id, shards }).await.is_err() {
                    break;
                }
            }
            Ok(())
        })
    }

    fn condition(&self, now: Tick) -> Condition {
        self.host.member.condition(now)
    }

    fn add_progress(&self, claimed: &Holdings, progress: &mut Progress) {
        self.host.add_progress(claimed, progress);
    }

    fn granted_on(&self, timeline: Timeline) {
        // A former leader's answer may arrive late, and name an earlier PostgreSQL timeline than the known one. Ignore
        // it if both timelines are binding, which means that they forbid grants on earlier timelines.
        let outranks = |known: &Timeline| known.is_binding && timeline.is_binding && known.outranks(&timeline);
        self.host.member.timeline.send_modify(|known| {
            if !known.as_ref().is_some_and(outranks) {
                *known = Some(timeline);
            }
        });
    }

    fn advise(&self, advice: Option<&Advice>) {
        self.host.member.has_leader.store(true, Ordering::Relaxed);
        self.host.advise(advice);
    }

    fn leader_missing(&self) {
        self.host.member.has_leader.store(false, Ordering::Relaxed);
    }

    fn problems(&self) -> Problems {
        lock(&self.host.member.problems).report()
    }

    fn retry(&self, numbers: &[u64]) {
        lock(&self.host.member.problems).retry(numbers);
    }

    fn is_alive(&self) -> bool {
        true
    }
}
