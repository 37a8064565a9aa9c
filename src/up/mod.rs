//! `shard-manager up`: runs all that one machine of a service needs, as one *unit*.
//!
//! A unit is a manager and a gateway in this process, and the user's application as its child. A *copy* is one process of
//! that application. [`Plan`] decides the unit's settings, and [`Unit`] starts and stops its parts in order.
//!
//! A unit dials only its own manager, which redirects it to the leader. With `--peers` it dials the listed managers instead.
//! Through the database, units share the cluster's [`secret`] and learn whether they reach each other ([`contact`]).

pub(crate) mod address;
mod contact;
pub(crate) mod database_url;
mod only_unit;
mod password;
pub(crate) mod protection;
pub(crate) mod secret;
mod settings;

pub(crate) use settings::{Options, Plan};

use crate::cli::{Exit, Failure};
use crate::http::{UnitMetrics, reserve};
use crate::serve::gateway::{GatewayProcess, Public, service_dialer};
use crate::serve::replica::{InUnit, ReplicaProcess};
use crate::serve::{bind, load_security};
use crate::unit::{
    CUT_OFF, Children, Clearance, Copies, Launch, ServiceCheck, Statuses, StopTimes, TwinCheck, join_options,
};
use contact::{Contact, Dialers};
use futures::future::OptionFuture;
use leasehold_model::security::SecuritySettings;
use leasehold_model::status::{Detail, ExecutorStatus};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::Security;
use protection::Protector;
use secret::{Keeper, TokenFiles};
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

/// A running unit.
pub(crate) struct Unit {
    plan: Plan,
    /// `None` if `--peers` lists only other units.
    manager: Option<ReplicaProcess>,
    /// `None` for a worker.
    gateway: Option<GatewayProcess>,
    copies: Copies,
    children: Children,
    /// The client that asks the leader for the cluster's status.
    managers: Managers,
    contact: Contact,
    /// Makes the health check fail from the beginning of a stop.
    is_stopping: Arc<AtomicBool>,
    /// Keeps the token files current, and deregisters the executors of an earlier run. Dropping the set ends both tasks.
    _background_tasks: JoinSet<()>,
    tokens: Arc<TokenFiles>,
    /// The folder of the token files. Dropping it removes them.
    token_folder: TempDir,
}

impl Unit {
    /// Starts every part of the unit. Call this on the main thread, with the `folder` that [`Plan::make`] was given.
    pub(crate) async fn start(plan: Plan, folder: TempDir) -> Result<Self, Failure> {
        let children = Children::watch()?;

        if let Some(listed) = &plan.place.listed {
            address::wait_until_free(listed).await;
        }
        plan.check_ports().await?;

        // The keeper writes the token files, which the security settings name.
        let keeper = plan.start_keeper(&folder).await?;
        let tokens = Arc::clone(&keeper.files);
        let mut background_tasks = JoinSet::new();
        background_tasks.spawn(keeper.keep());
        let manager_security = load_security(&plan.manager.security)?;
        let gateway_security = load_security(&plan.gateway.security)?;

        // If an earlier run on this machine was killed, its shards need not wait for their leases to lapse.
        background_tasks.spawn(plan.identity_folders().deregister_predecessors(plan.dial_managers(&manager_security)));

        let managers = plan.dial_managers(&manager_security);
        let contact = Contact::new(&plan, &tokens);
        let mut unit = Self {
            plan,
            manager: None,
            gateway: None,
            copies: Copies::default(),
            children,
            managers,
            contact,
            is_stopping: Arc::new(AtomicBool::new(false)),
            _background_tasks: background_tasks,
            tokens,
            token_folder: folder,
        };
        if let Err(failure) = unit.start_parts(&manager_security, &gateway_security).await {
            unit.stop(false).await;
            return Err(failure);
        }

        unit.log_start();
        Ok(unit)
    }

    /// Starts the manager, the contact with other units, the application and the gateway, in that order.
    ///
    /// After a failure, the caller must stop the parts that have started.
    async fn start_parts(&mut self, manager_security: &Security, gateway_security: &Security) -> Result<(), Failure> {
        if self.plan.place.runs_manager() {
            self.start_manager(manager_security).await?;
        }

        let application_dialer = service_dialer(&self.plan.gateway, gateway_security)?.unwrap_or_else(Dialer::tcp);
        let dialers = Dialers { managers: Dialer::tcp().secured(manager_security), copies: application_dialer.clone() };
        self.contact.start(&self.plan, self.manager.as_ref(), dialers);

        // Give the election a moment. Otherwise the gateway and the application would warn that there is no leader.
        timeout(LEADER_PATIENCE, wait_for_leader(&self.managers)).await.ok();

        let launches = self.plan.launches(application_dialer, &self.contact, &self.tokens);
        self.copies = Copies::start(launches, &self.children)?;

        if !self.plan.options.worker {
            self.start_gateway(gateway_security).await?;
        }
        Ok(())
    }

    async fn start_manager(&mut self, security: &Security) -> Result<(), Failure> {
        let values = if self.plan.has_one_store() { Some(Arc::clone(&self.plan.values)) } else { None };
        let timeline_file = self.plan.timeline_file();
        let in_unit = InUnit { host: self.contact.host(), mandate: self.contact.mandate(), values, timeline_file };
        let manager = ReplicaProcess::launch_for(Some(in_unit), &self.plan.manager, security).await?;
        self.manager = Some(manager);
        Ok(())
    }

    async fn start_gateway(&mut self, security: &Security) -> Result<(), Failure> {
        let public = self.public_port()?;
        self.contact.watch_application(self.copies.statuses());
        let gateway = GatewayProcess::launch_for(Some(public), &self.plan.gateway, security).await?;
        self.gateway = Some(gateway);
        Ok(())
    }

    fn log_start(&self) {
        let name = &self.plan.manager.config.cluster;
        let public = self.gateway.as_ref().map(|gateway| gateway.http.to_string());
        let address = &self.plan.place.host;
        tracing::info!(%name, public, address, manager = self.manager.is_some(), "the unit runs");
        tracing::info!(
            "`shard-manager page` opens the operator's page; give it the --name and the --store of this unit"
        );
    }

    /// Describes the gateway's public port, which speaks plain HTTP to the load balancer (U2).
    fn public_port(&self) -> Result<Public, Failure> {
        // Callers need a token only if the operator has set one. The caller token that is derived from the cluster's
        // secret protects only the private ports.
        let mut security = SecuritySettings::default();
        let caller_tokens = self.plan.gateway.security.caller_token_file.clone();
        security.caller_token_file = caller_tokens.filter(|file| !file.starts_with(self.token_folder.path()));

        let statuses = self.copies.statuses();
        let not_ready = {
            let is_stopping = Arc::clone(&self.is_stopping);
            let verdict = self.contact.verdict();
            let statuses = Arc::clone(&statuses);
            move || {
                if is_stopping.load(Ordering::Acquire) {
                    return Some("stopping".to_owned());
                }
                if verdict.borrow().not_ready.is_some() {
                    return Some(CUT_OFF.to_owned());
                }
                statuses.not_ready()
            }
        };

        Ok(Public {
            security: load_security(&security)?,
            health_path: self.plan.options.health_path.clone(),
            not_ready: Arc::new(not_ready),
            executor: Arc::new(move || statuses.next_serving()),
            links: Some(self.contact.links()),
            metrics: Arc::new(UnitMetrics {
                manager: self.manager.as_ref().map(|manager| manager.metrics.clone()),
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

    /// Waits until the unit cannot go on, and returns the reason.
    pub(crate) async fn ended(&self) -> Failure {
        let manager = self.manager.as_ref().map(|manager| manager.ended(&self.plan.manager.config));
        let gateway = self.gateway.as_ref().map(async |gateway| {
            tokio::select! {
                why = gateway.ended() => Failure::new(Exit::Failed, why),
                failure = gateway.rejected() => failure,
            }
        });
        let plan = &self.plan;
        let statuses = self.copies.statuses();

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

    /// Stops the unit: it turns unready, and then stops the application, the gateway and the manager, in that order (U5).
    ///
    /// With `gives_notice`, the gateway stays open until a load balancer has had time to notice, and the manager stays while
    /// other executors hand their shards over.
    pub(crate) async fn stop(self, gives_notice: bool) {
        let began = Instant::now();
        let StopTimes { notice, kill, cut, end, .. } = self.plan.times;
        self.is_stopping.store(true, Ordering::Release);

        self.copies.stop().await;
        self.children.end_orphans(began + kill).await;

        if gives_notice {
            sleep_until(began + notice).await;
        }
        let no_owner_is_left = wait_until_no_owner_is_left(&self.managers);
        let gateway_stopped = OptionFuture::from(self.gateway.map(|gateway| gateway.stop_in_unit(no_owner_is_left)));
        if timeout_at(began + cut, gateway_stopped).await.is_err() {
            tracing::warn!("requests have outlasted --stop-within; their connections are cut");
        }

        self.contact.stop().await;

        let Some(manager) = self.manager else { return };
        let waits_for_others = gives_notice && Instant::now() + 2 * LEADER_POLL < began + cut;
        if waits_for_others && timeout_at(began + cut, wait_for_hand_overs(&self.managers)).await.is_err() {
            tracing::warn!("other executors are still handing shards over, but --stop-within is nearly over");
        }

        let time_to_exit = (end - cut) / 5;
        if timeout_at(began + end - time_to_exit, manager.stop()).await.is_err() {
            tracing::warn!("the manager has not resigned within --stop-within; a standby takes over after its lease");
        }
    }
}

async fn wait_for_leader(managers: &Managers) {
    while managers.status(Detail::Brief).await.is_err() {
        sleep(LEADER_POLL / 5).await;
    }
}

/// Waits until the leader says that no executor has shards, and that none would take any.
///
/// While no leader answers, this goes on waiting, because the next leader may still give the shards to another unit.
async fn wait_until_no_owner_is_left(managers: &Managers) {
    let may_serve = |executor: &ExecutorStatus| {
        executor.lease_remaining_ms > 0 && (!executor.draining || executor.owned + executor.releasing > 0)
    };

    loop {
        match managers.status(Detail::Brief).await {
            Ok(status) if !status.executors.iter().any(may_serve) => return,
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "no leader says whether an owner is left"),
        }
        sleep(LEADER_POLL).await;
    }
}

/// Waits until no draining executor has shards left, or until the leader has been silent for [`LEADER_PATIENCE`].
///
/// A hand-over needs a leader, and with `--peers` a majority of the witnesses. So it may need this unit's manager.
async fn wait_for_hand_overs(managers: &Managers) {
    let is_leaving = |executor: &ExecutorStatus| {
        executor.draining && executor.lease_remaining_ms > 0 && executor.owned + executor.releasing > 0
    };

    // Two polls in a row must find nobody leaving. The second gives the last executor the time to deregister.
    let mut quiet_polls = 0;
    let mut answered_at = Instant::now();
    while quiet_polls < 2 && answered_at.elapsed() < LEADER_PATIENCE {
        sleep(LEADER_POLL).await;
        match managers.status(Detail::Brief).await {
            Ok(status) => {
                quiet_polls = if status.executors.iter().any(is_leaving) { 0 } else { quiet_polls + 1 };
                answered_at = Instant::now();
            }
            Err(error) => tracing::debug!(%error, "no leader says whether executors are leaving"),
        }
    }
}

impl Plan {
    /// Finds the cluster's secret, and writes the token files into `folder`.
    async fn start_keeper(&self, folder: &TempDir) -> Result<Keeper, Failure> {
        let cluster = &self.manager.config.cluster;
        let values = Arc::clone(&self.values);
        let started = Keeper::start(values, cluster, self.secret.clone(), folder.path(), Protector::new(self)).await;
        started.map_err(|failure| password::failed_start(self, failure))
    }

    fn dial_managers(&self, security: &Security) -> Managers {
        let addresses = &self.gateway.config.route.managers;
        Managers::dial(Dialer::tcp().secured(security), addresses).deadline(LEADER_PATIENCE)
    }

    /// Describes how to run each copy of the application.
    fn launches(&self, dialer: Dialer, contact: &Contact, tokens: &Arc<TokenFiles>) -> impl Iterator<Item = Launch> {
        let options = &self.options;
        let cluster = &self.manager.config.cluster;
        let copies = if options.command.is_empty() { 0 } else { options.copies };
        let mut ports = self.application_ports();

        (0..copies).map(move |copy| Launch {
            command: options.command.clone(),
            options: join_options(&self.gateway, cluster.as_str(), &self.store),
            tokens: Some(Arc::clone(tokens)),
            port: ports.next(),
            debugged_as: None,
            identity_folder: if options.worker { None } else { self.identity_folders().create() },
            times: self.times,
            hung_after: if options.worker { None } else { Some(options.hung_after.unwrap_or_default()) },
            signals_group: options.signal_group,
            runs_once: options.once,
            dialer: dialer.clone(),
            service: Some(ServiceCheck {
                values: Arc::clone(&self.values),
                cluster: cluster.clone(),
                store: self.store.clone(),
                allows_change: options.allow_service_change,
                clearance: Clearance { verdict: contact.verdict(), copy: copy.into() },
            }),
            twins: (!options.worker).then(|| TwinCheck {
                values: Arc::clone(&self.values),
                name: self.place.port(0).1,
                verdict: contact.verdict(),
            }),
        })
    }

    /// Fails if one of the unit's ports is taken, before any part has started. The error names the flag to change.
    async fn check_ports(&self) -> Result<(), Failure> {
        // Every socket stays bound until the end, so that two of the unit's own ports cannot be the same.
        let mut _public_socket = None;
        let mut private_ports = Vec::new();
        if !self.options.worker {
            let reserved = reserve("set --port or PORT, or --bind", self.gateway.config.listen.http);
            _public_socket = Some(reserved.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?);
            private_ports.extend(self.application_ports().map(|(listen, _)| listen));
        }
        if self.place.runs_manager() {
            let listen = &self.manager.config.listen;
            private_ports.extend([listen.grpc, listen.http]);
        }

        let mut private_sockets = Vec::new();
        for port in private_ports {
            private_sockets.push(bind("set --cluster-port", port).await?);
        }
        Ok(())
    }
}
