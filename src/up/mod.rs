//! `shard-manager up`: one unit of a service, which is a manager, a gateway, and the application as their child.
//!
//! Each unit dials only its own manager, which redirects it to the leader. With `--peers` it dials those.

pub(crate) mod address;
mod contact;
pub(crate) mod database_url;
mod password;
pub(crate) mod secret;
mod settings;

pub(crate) use settings::{Options, Plan};

use crate::cli::{Exit, Failure};
use crate::http::{UnitMetrics, reserve};
use crate::serve::gateway::{GatewayProcess, Public, service_dialer};
use crate::serve::replica::{InUnit, ReplicaProcess};
use crate::serve::{bind, load_security};
use crate::unit::{Children, Clearance, Copies, Launch, ServiceCheck, Statuses, StopTimes, join_options};
use contact::{Contact, Dialers};
use futures::future::OptionFuture;
use leasehold_model::security::SecuritySettings;
use leasehold_model::status::{Detail, ExecutorStatus};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use secret::Keeper;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// How often a stopping manager asks whether an executor still needs it.
const LEADER_POLL: Duration = Duration::from_millis(250);
/// How long a unit waits for a leader that does not answer, at its start and at its stop.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);

/// A unit that runs.
pub(crate) struct Unit {
    plan: Plan,
    manager: Option<ReplicaProcess>,
    gateway: Option<GatewayProcess>,
    copies: Copies,
    children: Children,
    managers: Managers,
    contact: Contact,
    is_stopping: Arc<AtomicBool>,
    _keeping: JoinSet<()>,
    _folder: TempDir,
}

impl Unit {
    /// Starts every part, on the main thread. `folder` is that of the plan.
    pub(crate) async fn start(plan: Plan, folder: TempDir) -> Result<Self, Failure> {
        let children = Children::watch()?;
        if let Some(listed) = &plan.place.listed {
            address::wait_until_free(listed).await;
        }
        plan.check_ports().await?;
        let keeper =
            Keeper::start(Arc::clone(&plan.values), &plan.manager.config.cluster, plan.secret.clone(), folder.path());
        let mut keeping = JoinSet::new();
        keeping.spawn(keeper.await.map_err(|failure| password::failed_start(&plan, failure))?.keep());
        let (security, gateway_security) =
            (load_security(&plan.manager.security)?, load_security(&plan.gateway.security)?);
        let dial = || Managers::dial(Dialer::tcp().secured(&security), &plan.gateway.config.route.managers);
        keeping.spawn(plan.identity_folders().deregister_predecessors(dial().deadline(LEADER_PATIENCE)));
        let (manager, gateway, copies, is_stopping) = Default::default();
        let (managers, contact) = (dial().deadline(LEADER_PATIENCE), Contact::new(&plan));
        let mut unit = Self {
            plan,
            manager,
            gateway,
            copies,
            children,
            managers,
            is_stopping,
            contact,
            _keeping: keeping,
            _folder: folder,
        };
        let started = async {
            let plan = &unit.plan;
            if plan.place.runs_manager() {
                let values = plan.has_one_store().then(|| Arc::clone(&plan.values));
                let in_unit = Some(InUnit { host: unit.contact.host(), mandate: unit.contact.mandate(), values });
                unit.manager = Some(ReplicaProcess::launch_for(in_unit, &plan.manager, &security).await?);
            }
            let dialer = service_dialer(&plan.gateway, &gateway_security)?.unwrap_or_else(Dialer::tcp);
            let dialers = Dialers { managers: Dialer::tcp().secured(&security), copies: dialer.clone() };
            unit.contact.start(plan, unit.manager.as_ref(), dialers);
            // The gateway and the application would warn of an election that takes a moment.
            timeout(LEADER_PATIENCE, leader_answers(&unit.managers)).await.ok();
            unit.copies = Copies::start(plan.launches(dialer, &unit.contact), &unit.children)?;
            if !plan.options.worker {
                let public = unit.public()?;
                unit.contact.watch_application(unit.copies.statuses());
                unit.gateway =
                    Some(GatewayProcess::launch_for(Some(public), &unit.plan.gateway, &gateway_security).await?);
            }
            Ok(())
        };
        if let Err(failure) = started.await {
            unit.stop(false).await;
            return Err(failure);
        }
        let (public, address) = (unit.gateway.as_ref().map(|it| it.http.to_string()), &unit.plan.place.host);
        tracing::info!(name = %unit.plan.manager.config.cluster, public, address, manager = unit.manager.is_some(), "the unit runs");
        tracing::info!(
            "`shard-manager page` opens the operator's page; give it the --name and the --store of this unit"
        );
        Ok(unit)
    }

    /// U2: the public port asks for none of our tokens, and speaks plain HTTP to the load balancer.
    fn public(&self) -> Result<Public, Failure> {
        let mut security = SecuritySettings::default();
        let caller_tokens = self.plan.gateway.security.caller_token_file.clone();
        security.caller_token_file = caller_tokens.filter(|file| !file.starts_with(self._folder.path()));
        let (is_stopping, statuses) = (Arc::clone(&self.is_stopping), self.copies.statuses());
        let own = Arc::clone(&statuses);
        let (verdict, for_reports) = (self.contact.verdict(), self.contact.verdict());
        Ok(Public {
            security: load_security(&security)?,
            health_path: self.plan.options.health_path.clone(),
            not_ready: Arc::new(move || {
                let stopping = is_stopping.load(Ordering::Acquire).then(|| "stopping".to_owned());
                stopping.or_else(|| verdict.borrow().not_ready.clone()).or_else(|| statuses.not_ready())
            }),
            executor: Arc::new(move || own.next_serving()),
            is_aside: Arc::new(move || for_reports.borrow().not_ready.is_some()),
            metrics: Arc::new(UnitMetrics {
                manager: self.manager.as_ref().map(|it| it.metrics.clone()),
                copies: self.copies.metrics_sockets().into(),
            }),
        })
    }

    pub(crate) fn statuses(&self) -> Arc<Statuses> {
        self.copies.statuses()
    }

    /// With `--once`: waits until every copy has ended. `false` if one could not be started.
    pub(crate) async fn has_run(&self) -> bool {
        self.copies.ended().await.is_ok()
    }

    /// Why the unit cannot go on, once that is so.
    pub(crate) async fn ended(&self) -> Failure {
        let manager = self.manager.as_ref().map(|manager| manager.ended(&self.plan.manager.config));
        let gateway = self.gateway.as_ref().map(async |gateway| {
            tokio::select! {
                why = gateway.ended() => Failure::new(Exit::Failed, why),
                failure = gateway.rejected() => failure,
            }
        });
        let (plan, statuses) = (&self.plan, self.copies.statuses());
        tokio::select! {
            Some(end) = OptionFuture::from(manager) => {
                end.err().unwrap_or_else(|| Failure::new(Exit::Failed, "the manager has stopped"))
            }
            Some(failure) = OptionFuture::from(gateway) => failure,
            Err(failure) = self.copies.ended() => failure,
            failure = password::locked_out(plan, &statuses), if plan.options.exit_on_refused_password => failure,
            else => std::future::pending().await,
        }
    }

    /// U5: readiness goes first, then the application, the gateway and the manager. `gives_notice` keeps the gateway open
    /// until a load balancer has noticed.
    pub(crate) async fn stop(self, gives_notice: bool) {
        let (began, StopTimes { notice, kill, cut, end, .. }) = (Instant::now(), self.plan.times);
        self.is_stopping.store(true, Ordering::Release);
        self.copies.stop().await;
        self.children.end_orphans(began + kill).await;
        if gives_notice {
            sleep_until(began + notice).await;
        }
        if timeout_at(began + cut, OptionFuture::from(self.gateway.map(GatewayProcess::stop))).await.is_err() {
            tracing::warn!("requests have outlasted --stop-within; their connections are cut");
        }
        self.contact.stop().await;
        let Some(manager) = self.manager else { return };
        let has_time = gives_notice && Instant::now() + 2 * LEADER_POLL < began + cut;
        if has_time && timeout_at(began + cut, others_have_left(&self.managers)).await.is_err() {
            tracing::warn!("other executors are still handing shards over, but --stop-within is nearly over");
        }
        if timeout_at(began + end - (end - cut) / 5, manager.stop()).await.is_err() {
            tracing::warn!("the manager has not resigned within --stop-within; a standby takes over after its lease");
        }
    }
}

async fn leader_answers(managers: &Managers) {
    while managers.status(Detail::Brief).await.is_err() {
        sleep(LEADER_POLL / 5).await;
    }
}

/// Waits while an executor hands shards over, for which it needs a leader, and with witnesses most of them.
async fn others_have_left(managers: &Managers) {
    let is_leaving = |it: &ExecutorStatus| it.draining && it.lease_remaining_ms > 0 && it.owned + it.releasing > 0;
    // The second look in a row gives the last executor the time to deregister.
    let (mut calm_looks, mut answered) = (0, Instant::now());
    while calm_looks < 2 && answered.elapsed() < LEADER_PATIENCE {
        sleep(LEADER_POLL).await;
        match managers.status(Detail::Brief).await {
            Ok(status) => {
                calm_looks = if status.executors.iter().any(is_leaving) { 0 } else { calm_looks + 1 };
                answered = Instant::now();
            }
            Err(error) => tracing::debug!(%error, "no leader says whether executors are leaving"),
        }
    }
}

impl Plan {
    fn launches(&self, dialer: Dialer, contact: &Contact) -> impl Iterator<Item = Launch> {
        let (options, cluster) = (&self.options, &self.manager.config.cluster);
        let (values, allows_change) = (Arc::clone(&self.values), options.allow_service_change);
        let (copies, mut ports) =
            (if options.command.is_empty() { 0 } else { options.copies }, self.application_ports());
        (0..copies).map(move |copy| Launch {
            command: options.command.clone(),
            options: join_options(&self.gateway, cluster.as_str(), &self.store),
            port: ports.next(),
            debugged_as: None,
            identity_folder: if options.worker { None } else { self.identity_folders().create() },
            times: self.times,
            hung_after: (!options.worker).then(|| options.hung_after.unwrap_or_default()),
            signals_group: options.signal_group,
            runs_once: options.once,
            dialer: dialer.clone(),
            service: Some(ServiceCheck {
                values: Arc::clone(&values),
                cluster: cluster.clone(),
                allows_change,
                clearance: Clearance { verdict: contact.verdict(), copy: copy.into() },
            }),
        })
    }

    /// Names the flag to change, before anything has started.
    async fn check_ports(&self) -> Result<(), Failure> {
        let manager = &self.manager.config.listen;
        let mut ports = Vec::new();
        let mut _public = None;
        if !self.options.worker {
            let reserved = reserve("set --port or PORT, or --bind", self.gateway.config.listen.http);
            _public = Some(reserved.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?);
            ports.extend(self.application_ports().map(|(port, _)| ("set --cluster-port", port)));
        }
        if self.place.runs_manager() {
            ports.extend([("set --cluster-port", manager.grpc), ("set --cluster-port", manager.http)]);
        }
        let mut bound = Vec::new();
        for (advice, port) in ports {
            bound.push(bind(advice, port).await?);
        }
        Ok(())
    }
}
