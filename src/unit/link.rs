//! The unit's end of the Unix socket to its application's executor.
//!
//! An executor must take no shard that callers could not use. So it connects here first, and waits until the unit *admits*
//! it. The executor sends *reports* of its state, one JSON line each. After the admission, the unit sends *orders* to step
//! aside or to come back. An *obstacle* is the reason why an executor may hold no shards at present.

use super::folder::Socket;
use super::joining::outlast_other_workers;
use super::obstacle::Obstacle;
use super::service::Verdict;
use super::{Clearance, ServiceCheck, Status};
use crate::cli::{Exit, Failure};
use leasehold_gateway::probe_service;
use leasehold_model::message::Owner;
use leasehold_model::unit::{ADMITTED, LISTEN_FIRST, Order, Report};
use leasehold_rpc::channel::Dialer;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The most bytes of one report.
const MAX_LINE: u64 = 256 * 1024;
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// When probes have failed for this long, the unit finds out why, and says so in the status.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(2);
/// The pause after the database or the socket has failed.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// An application is recognised partly by its kinds of object, which it may declare only after it has joined. If it
/// does not clearly match the cluster's service, the verdict waits this long for more kinds.
const KINDS_PATIENCE: Duration = Duration::from_secs(2);
/// How often the service is recorded again, since a restore of the database may have removed the record.
const RECORD_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Link {
    socket: Socket,
    status: watch::Sender<Status>,
    dialer: Dialer,
    service: Option<ServiceCheck>,
}

impl Link {
    pub fn new(socket: Socket, status: watch::Sender<Status>, dialer: Dialer, service: Option<ServiceCheck>) -> Self {
        Self { socket, status, dialer, service }
    }

    /// Serves one executor after the other, since the lock on their identity file lets only one run at a time.
    ///
    /// `refuse` is called if the application turns out to be another service.
    pub async fn serve(self, refuse: impl Fn(Failure)) -> Infallible {
        loop {
            if let Err(error) = self.serve_next(&refuse).await {
                tracing::warn!(%error, "the connection to the application's executor has failed");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn serve_next(&self, refuse: impl Fn(Failure)) -> io::Result<()> {
        let mut stream = self.socket.accept().await?;
        self.status.send_modify(|status| status.is_connected = true);
        self.note_obstacle(Obstacle::NotProbed);

        let (reader, writer) = stream.split();
        let end = tokio::select! {
            end = self.read_reports(reader) => end,
            Err(error) = self.admit(writer, refuse) => Err(error),
        };

        self.status.send_modify(|status| {
            status.is_connected = false;
            status.report = None;
            status.obstacle = None;
        });
        end
    }

    /// Copies each report into the status, until the executor closes the connection.
    async fn read_reports(&self, reader: ReadHalf<'_>) -> io::Result<()> {
        let mut reader = BufReader::new(reader);
        let mut line = String::new();
        while (&mut reader).take(MAX_LINE).read_line(&mut line).await? > 0 {
            let report: Report = serde_json::from_str(&std::mem::take(&mut line))?;
            if report.calls_early && !self.status.borrow().report.as_ref().is_some_and(|last| last.calls_early) {
                tracing::warn!("the application makes a call and does not listen yet: {LISTEN_FIRST}");
            }
            self.status.send_modify(|status| {
                // Until this life has listened, a strike can only be reported by the holder of the last life.
                status.is_struck |= report.is_struck && status.has_listened;
                status.heartbeat = report.heartbeat;
                status.report = Some(report);
            });
        }
        Ok(())
    }

    /// The executor's latest report. This waits for the first one.
    async fn report(&self) -> Report {
        let mut status = self.status.subscribe();
        let status = status.wait_for(|status| status.report.is_some()).await.expect("the sender lives in `self`");
        status.report.clone().expect("it was waited for")
    }

    fn note_obstacle(&self, obstacle: Obstacle) {
        self.status.send_modify(|status| status.obstacle = Some(obstacle));
    }

    /// Admits the executor once it has passed every check, and then gives it orders. It returns only if a write fails.
    ///
    /// An executor that callers cannot reach, or that belongs to another service, is never admitted.
    async fn admit(&self, mut writer: WriteHalf<'_>, refuse: impl Fn(Failure)) -> io::Result<Infallible> {
        self.wait_until_listening().await;

        // An application that has listened before has only got a new holder, and may have declared more kinds since.
        let is_starting = !self.status.borrow().has_listened;
        let first_kinds = if is_starting { Some(self.report().await.service.kinds) } else { None };
        self.status.send_modify(|status| status.has_listened = true);

        // Waiting for a second worker costs time, and there may be none. So only the first start under `up` waits.
        // Restarts and `dev` do not.
        let is_rollout = self.service.is_some() && !self.status.borrow().was_ready;
        outlast_other_workers(&self.status, is_rollout).await;

        if let Some(service) = &self.service {
            self.wait_for_clearance(&service.clearance).await;
            if let Err(why) = self.recognise(service).await {
                self.note_obstacle(Obstacle::OtherService { why: why.clone() });
                refuse(Failure::new(Exit::BadConfiguration, why));
                return std::future::pending().await;
            }
        }

        writer.write_all(ADMITTED.as_bytes()).await?;
        self.status.send_modify(|status| status.obstacle = None);

        let Some(service) = &self.service else { return std::future::pending().await };
        tokio::select! {
            failure = self.give_orders(writer, &service.clearance) => failure,
            never = self.keep_recording(service, first_kinds) => match never {},
        }
    }

    /// Waits until no broken network link keeps this copy from holding shards.
    async fn wait_for_clearance(&self, clearance: &Clearance) {
        while let Some(why) = clearance.obstacle() {
            self.note_obstacle(Obstacle::NoClearance { why: why.clone() });
            clearance.changed(Some(&why)).await;
        }
    }

    /// Tells the executor to step aside when it loses its clearance, and to come back when it regains it. It also
    /// tells it how its application ends.
    async fn give_orders(&self, mut writer: WriteHalf<'_>, clearance: &Clearance) -> io::Result<Infallible> {
        let mut order = Order::default();
        let mut status = self.status.subscribe();
        loop {
            tokio::select! {
                () = clearance.changed(order.step_aside.as_ref()) => {}
                _ = status.wait_for(|status| status.end.is_some() && status.end != order.end) => {}
            }

            order = Order { step_aside: clearance.obstacle(), end: status.borrow().end };
            writer.write_all((serde_json::to_string(&order)? + "\n").as_bytes()).await?;
            self.status.send_modify(|status| {
                status.is_aside = order.step_aside.is_some();
                status.obstacle = order.step_aside.clone().map(|why| Obstacle::NoClearance { why });
            });
        }
    }

    /// Stores the application's description of its service (name, program and kinds) in the database, whenever that
    /// changes and every [`RECORD_EVERY`].
    ///
    /// `first_kinds` are those with which it began to listen. They are stored once, so that during a rollout the units of
    /// the old release do not replace those of the new one.
    async fn keep_recording(&self, service: &ServiceCheck, mut first_kinds: Option<BTreeSet<String>>) -> Infallible {
        let mut status = self.status.subscribe();
        loop {
            let recorded = self.report().await.service;
            match service.record(&recorded, first_kinds.as_ref()).await {
                Ok(()) => first_kinds = None,
                Err(error) => tracing::debug!(%error, "the service is not recorded; trying again"),
            }
            let has_changed = |status: &Status| status.report.as_ref().is_some_and(|it| it.service != recorded);
            timeout(RECORD_EVERY, status.wait_for(has_changed)).await.ok();
        }
    }

    /// Probes the application's port until it answers.
    async fn wait_until_listening(&self) {
        self.report().await;
        let began = Instant::now();

        loop {
            let member = self.report().await.member;
            let Err(error) = probe_service(&self.dialer, &member).await else { return };
            if began.elapsed() < DIAGNOSE_AFTER {
                sleep(PROBE_PAUSE).await;
                continue;
            }

            let address = member.address.clone();
            let obstacle = if listens_on_loopback(&member).await {
                Obstacle::OnLoopback { address }
            } else {
                Obstacle::NoAnswer { address, error: error.to_string() }
            };
            self.note_obstacle(obstacle);
            sleep(4 * PROBE_PAUSE).await;
        }
    }

    /// Checks that the application is the cluster's service. The error says why it is not.
    async fn recognise(&self, service: &ServiceCheck) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let verdict = service.judge(&self.report().await.service).await;
            let may_declare_more_kinds = began.elapsed() < KINDS_PATIENCE;
            match verdict {
                Ok(Verdict::SameSoFar | Verdict::Other(_)) if may_declare_more_kinds => sleep(4 * PROBE_PAUSE).await,
                Ok(Verdict::Same | Verdict::SameSoFar) => return Ok(()),
                Ok(Verdict::Other(why)) => return Err(why),
                Err(error) => {
                    self.note_obstacle(Obstacle::ServiceUnchecked { error: error.to_string() });
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Whether the application listens on loopback instead of its address. That is the usual reason why a probe fails.
async fn listens_on_loopback(member: &Owner) -> bool {
    let (host, port) = member.address.as_str().rsplit_once(':').expect("an address has a port");
    let should_be_on_loopback = host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if should_be_on_loopback {
        return false;
    }
    let Ok(port) = port.parse::<u16>() else { return false };

    let connects = |ip: IpAddr| async move { TcpStream::connect((ip, port)).await.is_ok() };
    let only_on_loopback = async {
        let on_loopback = connects(Ipv4Addr::LOCALHOST.into()).await || connects(Ipv6Addr::LOCALHOST.into()).await;
        on_loopback && TcpStream::connect(member.address.as_str()).await.is_err()
    };
    timeout(RETRY_PAUSE, only_on_loopback).await.unwrap_or(false)
}
