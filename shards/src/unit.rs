//! The executor's connection to its *unit*: the `shard-manager up` or `dev` that has started this process.
//!
//! The unit supervises the process, and decides when it may take shards. Over a Unix socket, the executor reports its
//! state and its heartbeats. The unit first *admits* the executor, which lets it take shards. It may later order the
//! executor to *step aside*, which means to give its shards up. `leasehold_model::unit` describes the messages.

use crate::host::Host;
use crate::member::Member;
use crate::{Error, Handler, lock, metrics};
use leasehold_actors::extension::metrics_socket;
use leasehold_model::Address;
use leasehold_model::unit::{
    ADMITTED, Announcement, Heartbeat, Order, PASSWORD_REFUSED, Report, STORE_FAILING, Service, announcement_socket,
};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep};

/// How often the executor looks whether it has something new to report.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often a heartbeat is made, and how often the last one is reported.
const BEAT_EVERY: Duration = Duration::from_millis(250);
/// How long a failed call is reported, and to how many addresses at most.
const FAILED_CALL_FOR: Duration = Duration::from_secs(1);
const MAX_FAILED_CALLS: usize = 64;

/// The addresses to which calls have just failed, with the time of the last failure.
#[derive(Default)]
pub(crate) struct FailedCalls(Mutex<BTreeMap<Address, Instant>>);

impl FailedCalls {
    pub(crate) fn add(&self, address: &Address) {
        let mut failed = lock(&self.0);
        if failed.len() < MAX_FAILED_CALLS {
            failed.insert(address.clone(), Instant::now());
        }
    }

    fn recent(&self) -> Vec<Address> {
        let mut failed = lock(&self.0);
        failed.retain(|_, at| at.elapsed() < FAILED_CALL_FOR);
        failed.keys().cloned().collect()
    }
}

/// The connection to the unit.
pub(crate) struct Unit {
    stream: UnixStream,
    /// The service that this process belongs to. Its `kinds` are empty here: each report takes them from the member.
    service: Service,
    metrics_socket: PathBuf,
    /// The connection of [`Self::announce`], which must stay open until the process leaves.
    _announcement: Option<UnixStream>,
}

impl Unit {
    /// Tells the unit the PID (`application`) of the process that joins the cluster, so that the unit can send signals
    /// to that process. Keep the returned connection open until the process has left. Without an announcement, the unit
    /// signals the application's whole process group.
    pub(crate) fn announce(socket: &Path, application: u32) -> Option<UnixStream> {
        let announcement = Announcement { application, sender: std::process::id(), is_protected: true };
        let sent = UnixStream::connect(announcement_socket(socket)).and_then(|mut stream| {
            stream.write_all((serde_json::to_string(&announcement)? + "\n").as_bytes())?;
            Ok(stream)
        });

        if let Err(error) = &sent {
            tracing::warn!(%error, "cannot tell the unit which process joins");
        }
        sent.ok()
    }

    pub(crate) fn connect(socket: &Path, service: Service, announcement: Option<UnixStream>) -> Result<Self, Error> {
        let gone = |error: io::Error| {
            let socket = socket.display();
            Error::Failed(format!("the `shard-manager` that started this process does not answer at {socket}: {error}"))
        };
        let stream = UnixStream::connect(socket).map_err(gone)?;
        stream.set_nonblocking(true).map_err(gone)?;
        Ok(Self { stream, service, metrics_socket: metrics_socket(socket), _announcement: announcement })
    }

    /// Talks to the unit until the future is dropped. If the unit ends first, the executor leaves the cluster, since
    /// nobody supervises it any more.
    pub(crate) async fn follow<H: Handler>(self, host: &Host<H>) -> Infallible {
        let member = &host.member;
        let talk = async {
            let mut stream = tokio::net::UnixStream::from_std(self.stream)?;
            let (reader, writer) = stream.split();
            tokio::try_join!(listen(reader, member), report(writer, host, self.service), beat(host))
        };
        let Err(error) = tokio::select! {
            end = talk => end,
            never = metrics::serve_unit(&self.metrics_socket, member) => match never {},
        };

        tracing::warn!(%error, "the `shard-manager` that started this process has gone; leaving the cluster");
        member.leaving.set(()).ok();
        std::future::pending().await
    }
}

/// Waits for the unit's admission, and then follows its orders.
async fn listen(mut reader: ReadHalf<'_>, member: &Member) -> io::Result<Infallible> {
    reader.read_exact(&mut [0; ADMITTED.len()]).await?;
    member.admit();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let Order { step_aside, end } = serde_json::from_str(&line)?;
        member.aside.send_replace(step_aside);
        if let Some(end) = end {
            member.end_by_unit.set(end).ok();
        }
    }
    Err(ErrorKind::UnexpectedEof.into())
}

/// Makes each heartbeat in a task on the service's runtime, so that the heartbeats stop if that runtime hangs.
async fn beat<H: Handler>(host: &Host<H>) -> io::Result<Infallible> {
    loop {
        let member = Arc::clone(&host.member);
        // Spawning fails on a runtime that has shut down, and then the heartbeats rightly stop.
        host.runtime.spawn(async move { member.heartbeats.beat() }).await.ok();
        sleep(BEAT_EVERY).await;
    }
}

fn last_heartbeat<H: Handler>(host: &Host<H>) -> Heartbeat {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let (number, stall_timeout) = host.member.heartbeats.last();
    let keeps_shards_ms = if host.keeps_shards() { millis(host.member.lease_left()) } else { 0 };
    Heartbeat { number, stall_timeout_ms: millis(stall_timeout), keeps_shards_ms }
}

/// Sends the unit a report whenever something in it has changed, from the first lease on.
async fn report<H: Handler>(mut writer: WriteHalf<'_>, host: &Host<H>, service: Service) -> io::Result<Infallible> {
    let member = &host.member;
    member.joined.wait().await;

    let mut kinds = member.kinds.subscribe();
    let mut last_sent = None;
    let mut heartbeat = last_heartbeat(host);
    let mut read_at = Instant::now();
    loop {
        if read_at.elapsed() >= BEAT_EVERY {
            heartbeat = last_heartbeat(host);
            read_at = Instant::now();
        }

        let store_fails = lock(&member.problems).has(STORE_FAILING);
        let password_refused = lock(&member.problems).has(PASSWORD_REFUSED);
        let blocked_by = lock(&member.blocked_by).clone();
        // The unit kills a Rust service once it has no culprit, so that report must have the strike too.
        let has_culprit = member.has_culprit.load(Ordering::Acquire);
        let is_struck = member.struck.initialized();
        let declared = kinds.borrow_and_update().clone();
        let report = Report {
            member: member.as_owner(),
            service: Service { kinds: declared, ..service.clone() },
            ready: member.is_ready(),
            settled: member.settled.initialized(),
            heartbeat: Some(heartbeat),
            store_fails,
            password_refused,
            takes_orders: true,
            has_lease: !member.lease_left().is_zero(),
            misses_leader: !member.has_leader.load(Ordering::Relaxed),
            calls_early: member.calls_early.initialized(),
            has_culprit,
            is_struck,
            blocked_by,
            database_refusal: member.database_refusal(),
            failed_calls: member.failed_calls.recent(),
        };

        if last_sent.as_ref() != Some(&report) {
            writer.write_all((serde_json::to_string(&report)? + "\n").as_bytes()).await?;
            last_sent = Some(report);
        }

        // The holder of a crashed application leaves before the next look. And the unit should know the kinds by the
        // time that the application listens.
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            _ = member.struck.wait(), if !is_struck => {}
            Ok(()) = kinds.changed() => {}
        }
    }
}
