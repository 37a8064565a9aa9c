//! Finds the primary among the hosts of a URL.
//!
//! After a failover, a former primary may accept writes too. Of the servers that do, the one with the latest timeline
//! is the primary.

use super::address::Address;
use super::causes::{cause_of, cause_of_all};
use super::error::{Failed, is_misconfiguration};
use super::host::Host;
use super::logins::Logins;
use super::session::is_read_only;
use super::{Session, gate, timeline, within};
use crate::cause::Cause;
use futures::stream::{FuturesUnordered, StreamExt};
use sqlx::Connection;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long the other hosts may take to answer once one accepts writes.
const OTHERS_WITHIN: Duration = Duration::from_millis(200);

/// What a server is now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    ReadOnly,
    /// The server accepts writes. The value is its timeline, or `None` if the server refuses to report it.
    Writable(Option<u32>),
}

/// What connecting to one host gives: a session if the host accepts writes, and `None` if it is read-only.
type HostAnswer = Result<Option<Session>, Failed>;

#[derive(Debug)]
struct Latest {
    endpoint: String,
    timeline: u32,
}

/// Remembers the writable server with the latest timeline.
///
/// That server is forgotten only when it is read-only or its port is closed. A server that is merely silent, full or
/// starting may still accept the writes of other processes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Primary {
    latest: watch::Sender<Option<Latest>>,
    pub logins: Logins,
}

impl Primary {
    /// Connects to the only host, or to the primary among several. All are tried at once, so that a dead one costs
    /// little time. Each exchange gets `limit`, unless the URL has a `connect_timeout`.
    pub async fn connect(&self, address: &Address, limit: Duration) -> Result<Session, Failed> {
        let limit = address.connect_timeout.unwrap_or(limit);
        if let [only] = &address.hosts[..] {
            return self.dial(only, limit).await;
        }

        let attempt = |host| async move { (Host::endpoint(host), self.connect_if_writable(host, limit).await) };
        let mut attempts: FuturesUnordered<_> = address.hosts.iter().map(attempt).collect();
        let mut answers = Vec::new();
        while let Some((endpoint, answer)) = attempts.next().await {
            let is_usable = matches!(&answer, Ok(Some(session)) if self.replaced(session.timeline).is_none());
            answers.push((endpoint, answer));
            if is_usable {
                break;
            }
        }

        // Give the other hosts a moment, because one of them may have a later timeline.
        answers.extend(attempts.take_until(sleep(OTHERS_WITHIN)).collect::<Vec<_>>().await);
        self.choose(answers)
    }

    /// Picks the primary's session from the answers of the hosts, or explains why there is none.
    fn choose(&self, answers: Vec<(String, HostAnswer)>) -> Result<Session, Failed> {
        let causes = Vec::from_iter(answers.iter().map(|(_, answer)| match answer {
            Ok(Some(_)) => None,
            Ok(None) => Some(Cause::ReadOnly),
            Err(failed) => cause_of(failed),
        }));
        let is_one_silent = answers.iter().any(|(_, answer)| matches!(answer, Err(Failed::Silent(_))));

        let mut reasons = Vec::new();
        let mut misconfigured = None;
        let mut is_outage = false;
        for (endpoint, answer) in answers {
            match answer {
                Ok(Some(session)) => match self.replaced(session.timeline) {
                    None => return Ok(session),
                    Some(why) => reasons.push(format!("{endpoint} is a former primary: {why}")),
                },
                Ok(None) => reasons.push(format!("{endpoint} is read-only")),
                Err(failed) => {
                    reasons.push(format!("{endpoint}: {failed}"));
                    if is_misconfiguration(&failed) {
                        misconfigured = Some(failed);
                    } else {
                        is_outage = true;
                    }
                }
            }
        }

        // Report a refused login as a misconfiguration only if no other host is down. The host that is down may be the
        // primary, and it may accept a login that a replica refuses.
        if let Some(failed) = misconfigured
            && !is_outage
        {
            return Err(failed);
        }
        reasons.sort();
        Err(Failed::NoPrimary { reasons, cause: cause_of_all(&causes), is_one_silent })
    }

    async fn connect_if_writable(&self, host: &Host, limit: Duration) -> HostAnswer {
        let mut session = self.dial(host, limit).await?;
        match self.role(&mut session, limit).await? {
            Role::Writable(_) => Ok(Some(session)),
            Role::ReadOnly => within(limit, session.connection.close()).await.map(|()| None),
        }
    }

    /// Connects to `host`, whatever its role.
    pub async fn dial(&self, host: &Host, limit: Duration) -> Result<Session, Failed> {
        let began = Instant::now();
        let connection = gate::log_in(host, limit).await;
        self.logins.note(host, connection.is_ok());

        let endpoint = host.endpoint();
        if matches!(&connection, Err(Failed::Sql(sqlx::Error::Io(why))) if why.kind() == ErrorKind::ConnectionRefused) {
            self.record(&endpoint, None);
        }

        // A full pooler accepts the login at once, and then lets the first request wait. A slow server is slow at the
        // login too. So if the ping times out after a quick login, report a full pooler.
        let mut connection = connection?;
        let login_time = began.elapsed();
        let was_quick = login_time < limit / 2;
        match within(if was_quick { limit - login_time } else { limit }, connection.ping()).await {
            Ok(()) => Ok(Session { connection, endpoint, timeline: None, system: None }),
            Err(Failed::Silent(_)) if was_quick => {
                Err(Failed::Found(Cause::PoolerFull, "the login was accepted, but no session came".to_owned()))
            }
            Err(failed) => Err(failed),
        }
    }

    /// Asks the server for its role and timeline, and remembers the answer.
    pub async fn role(&self, session: &mut Session, limit: Duration) -> Result<Role, Failed> {
        let Session { connection, endpoint, .. } = session;
        if within(limit, is_read_only(connection)).await? {
            self.record(endpoint, None);
            return Ok(Role::ReadOnly);
        }
        let timeline = timeline::read(connection, limit).await?;
        self.record(endpoint, timeline);
        session.timeline = timeline;
        Ok(Role::Writable(timeline))
    }

    /// Records the timeline of a host. `None` means that the host is not known to accept writes on any timeline.
    ///
    /// Another host replaces the remembered one only with a later timeline. The remembered host's own answer always
    /// counts, because its timeline may go down after `pg_upgrade` or a restore.
    fn record(&self, endpoint: &str, timeline: Option<u32>) {
        self.latest.send_modify(|latest| {
            if latest.as_ref().is_none_or(|it| it.endpoint == endpoint || Some(it.timeline) < timeline) {
                *latest = timeline.map(|timeline| Latest { endpoint: endpoint.to_owned(), timeline });
            }
        });
    }

    /// Forgets the latest server, until it answers again.
    pub(super) fn forget(&self) {
        self.latest.send_replace(None);
    }

    /// If a server has accepted writes on a later timeline than `timeline`, returns a message that names that server.
    pub fn replaced(&self, timeline: Option<u32>) -> Option<String> {
        let own = timeline?;
        let latest = self.latest.borrow();
        let Latest { endpoint, timeline } = latest.as_ref().filter(|it| it.timeline > own)?;
        Some(format!("{endpoint} has accepted writes on timeline {timeline}, which is later than {own}"))
    }

    /// Waits until [`Self::replaced`] has an answer.
    pub async fn wait_until_replaced(&self, timeline: Option<u32>) -> String {
        let mut changes = self.latest.subscribe();
        loop {
            match self.replaced(timeline) {
                Some(why) => return why,
                None => changes.changed().await.expect("`self` is a sender"),
            }
        }
    }
}
