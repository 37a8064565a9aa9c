//! The unit's end of the connection to its executor: it hears reports, admits the executor, and gives it orders.

use super::joining::outlast_other_workers;
use super::service::Verdict;
use super::{Clearance, ServiceCheck, Status};
use crate::cli::{Exit, Failure};
use leasehold_gateway::probe_service;
use leasehold_model::message::Owner;
use leasehold_model::unit::{ADMITTED, LISTEN_FIRST, Order, Report};
use leasehold_rpc::channel::Dialer;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Bytes of one report.
const MAX_LINE: u64 = 256 * 1024;
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// A port that has been closed this long is looked for on loopback.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(2);
/// The pause after the database or the socket has failed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a service that is not recognised may take to declare more kinds.
const KINDS_PATIENCE: Duration = Duration::from_secs(2);
/// How often the service is recorded again, since a restore may have removed it.
const RECORD_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Link {
    listener: UnixListener,
    status: watch::Sender<Status>,
    dialer: Dialer,
    service: Option<ServiceCheck>,
}

impl Link {
    pub fn listen(
        socket: &Path,
        status: watch::Sender<Status>,
        dialer: Dialer,
        service: Option<ServiceCheck>,
    ) -> Result<Self, Failure> {
        Ok(Self { listener: listen(socket)?, status, dialer, service })
    }

    /// Serves one executor after the other: the lock of their identity file lets only one run.
    pub async fn serve(self, refuse: impl Fn(Failure)) -> Infallible {
        loop {
            if let Err(error) = self.serve_next(&refuse).await {
                tracing::warn!(%error, "the connection to the application's executor has failed");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn serve_next(&self, refuse: impl Fn(Failure)) -> io::Result<()> {
        let (mut stream, _) = self.listener.accept().await?;
        self.status.send_modify(|status| status.is_connected = true);
        self.note_obstacle("the application's port has not been reached yet".to_owned());
        let (reader, writer) = stream.split();
        let end = tokio::select! {
            end = self.hear(reader) => end,
            Err(error) = self.admit(writer, refuse) => Err(error),
        };
        self.status.send_modify(|status| (status.is_connected, status.report, status.obstacle) = (false, None, None));
        end
    }

    async fn hear(&self, reader: ReadHalf<'_>) -> io::Result<()> {
        let (mut reader, mut line) = (BufReader::new(reader), String::new());
        while (&mut reader).take(MAX_LINE).read_line(&mut line).await? > 0 {
            let report: Report = serde_json::from_str(&std::mem::take(&mut line))?;
            if report.calls_early && !self.status.borrow().report.as_ref().is_some_and(|last| last.calls_early) {
                tracing::warn!("the application makes a call and does not listen yet: {LISTEN_FIRST}");
            }
            self.status.send_modify(|status| (status.heartbeat, status.report) = (report.heartbeat, Some(report)));
        }
        Ok(())
    }

    async fn report(&self) -> Report {
        let mut status = self.status.subscribe();
        let status = status.wait_for(|status| status.report.is_some()).await.expect("the sender lives in `self`");
        status.report.clone().expect("it was waited for")
    }

    fn note_obstacle(&self, obstacle: String) {
        self.status.send_modify(|status| status.obstacle = Some(obstacle));
    }

    /// U4, U7: an executor that callers cannot reach, or that is another service, takes no shard.
    async fn admit(&self, mut writer: WriteHalf<'_>, refuse: impl Fn(Failure)) -> io::Result<Infallible> {
        self.reach().await;
        self.status.send_modify(|status| status.has_listened = true);
        // Neither `dev` nor a restart waits for workers that may never come.
        let is_rollout = self.service.is_some() && !self.status.borrow().was_ready;
        outlast_other_workers(&self.status, is_rollout).await;
        while let Some(ServiceCheck { clearance, .. }) = &self.service
            && let Some(why) = clearance.obstacle()
        {
            self.note_obstacle(why.clone());
            clearance.changed(Some(&why)).await;
        }
        if let Some(service) = &self.service
            && let Err(why) = self.recognise(service).await
        {
            self.note_obstacle(why.clone());
            refuse(Failure::new(Exit::BadConfiguration, why));
            return std::future::pending().await;
        }
        writer.write_all(ADMITTED.as_bytes()).await?;
        self.status.send_modify(|status| status.obstacle = None);
        let Some(service) = &self.service else { return std::future::pending().await };
        tokio::select! {
            failure = self.give_orders(writer, &service.clearance) => failure,
            never = self.keep_recording(service) => match never {},
        }
    }

    async fn give_orders(&self, mut writer: WriteHalf<'_>, clearance: &Clearance) -> io::Result<Infallible> {
        let mut order = Order::default();
        loop {
            clearance.changed(order.step_aside.as_ref()).await;
            order.step_aside = clearance.obstacle();
            writer.write_all((serde_json::to_string(&order)? + "\n").as_bytes()).await?;
            self.status
                .send_modify(|it| (it.is_aside, it.obstacle) = (order.step_aside.is_some(), order.step_aside.clone()));
        }
    }

    async fn keep_recording(&self, service: &ServiceCheck) -> Infallible {
        let mut status = self.status.subscribe();
        loop {
            let recorded = self.report().await.service;
            if let Err(error) = service.record(&recorded).await {
                tracing::debug!(%error, "the service is not recorded; trying again");
            }
            let has_changed = |status: &Status| status.report.as_ref().is_some_and(|it| it.service != recorded);
            timeout(RECORD_EVERY, status.wait_for(has_changed)).await.ok();
        }
    }

    async fn reach(&self) {
        self.report().await;
        let began = Instant::now();
        loop {
            let member = self.report().await.member;
            let Err(error) = probe_service(&self.dialer, &member).await else { return };
            if began.elapsed() < DIAGNOSE_AFTER {
                sleep(PROBE_PAUSE).await;
                continue;
            }
            self.note_obstacle(if listens_on_loopback(&member).await {
                format!(
                    "the application listens on loopback only, and not at {}; let it listen on HOST",
                    member.address
                )
            } else {
                format!(
                    "the application does not answer at {} ({error}); let it listen on HOST and PORT",
                    member.address
                )
            });
            sleep(4 * PROBE_PAUSE).await;
        }
    }

    async fn recognise(&self, service: &ServiceCheck) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match (service.judge(&self.report().await.service).await, began.elapsed() >= KINDS_PATIENCE) {
                (Ok(Verdict::Same), _) | (Ok(Verdict::SameProgram), true) => return Ok(()),
                (Ok(Verdict::Other(why)), true) => return Err(why),
                (Ok(Verdict::SameProgram | Verdict::Other(_)), false) => sleep(4 * PROBE_PAUSE).await,
                (Err(error), _) => {
                    self.note_obstacle(format!("the application's service cannot be checked: {error}"));
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

pub(super) fn listen(socket: &Path) -> Result<UnixListener, Failure> {
    UnixListener::bind(socket).map_err(|error| {
        let why = format!("cannot listen at {}: {error}; set TMPDIR to a short path", socket.display());
        Failure::new(Exit::Failed, why)
    })
}

/// U3: the usual reason why a port is not reached.
async fn listens_on_loopback(member: &Owner) -> bool {
    let (host, port) = member.address.as_str().rsplit_once(':').expect("an address has a port");
    let is_meant = host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let Some(port) = port.parse::<u16>().ok().filter(|_| !is_meant) else { return false };
    let connects = |ip: IpAddr| async move { TcpStream::connect((ip, port)).await.is_ok() };
    let either = async { connects(Ipv4Addr::LOCALHOST.into()).await || connects(Ipv6Addr::LOCALHOST.into()).await };
    let elsewhere = async { TcpStream::connect(member.address.as_str()).await.is_err() };
    timeout(RETRY_PAUSE, async { either.await && elsewhere.await }).await.unwrap_or(false)
}
