//! Finds the primary among the hosts of a URL. A former primary may accept writes too; the latest timeline decides.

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
    /// With its timeline, unless it refuses to say.
    Writable(Option<u32>),
}

#[derive(Debug)]
struct Latest {
    endpoint: String,
    timeline: u32,
}

/// Remembers the writable server with the latest timeline, until that is read-only or its port is closed. A server that is
/// only silent, full or starting may still accept the writes of others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Primary {
    latest: watch::Sender<Option<Latest>>,
    pub logins: Logins,
}

impl Primary {
    /// Connects to the only host, or to the primary among several. All are tried at once, so that a dead one costs little time.
    /// `limit` counts unless the URL has a `connect_timeout`.
    pub async fn connect(&self, address: &Address, limit: Duration) -> Result<Session, Failed> {
        let limit = address.connect_timeout.unwrap_or(limit);
        if let [only] = &address.hosts[..] {
            return self.dial(only, limit).await;
        }
        let attempt = |host| async move { (Host::endpoint(host), self.connect_if_writable(host, limit).await) };
        let mut attempts: FuturesUnordered<_> = address.hosts.iter().map(attempt).collect();
        let mut answers = Vec::new();
        while let Some(answer) = attempts.next().await {
            let is_usable = matches!(&answer.1, Ok(Some(session)) if self.replaced(session.timeline).is_none());
            answers.push(answer);
            if is_usable {
                break;
            }
        }
        answers.extend(attempts.take_until(sleep(OTHERS_WITHIN)).collect::<Vec<_>>().await);
        let causes = Vec::from_iter(answers.iter().map(|(_, answer)| match answer {
            Ok(session) => session.is_none().then_some(Cause::ReadOnly),
            Err(failed) => cause_of(failed),
        }));
        let (mut reasons, mut misconfigured, mut is_outage) = (Vec::new(), None, false);
        for (endpoint, answer) in answers {
            let why = match answer {
                Ok(Some(session)) => match self.replaced(session.timeline) {
                    None => return Ok(session),
                    Some(why) => format!("{endpoint} is a former primary: {why}"),
                },
                Ok(None) => format!("{endpoint} is read-only"),
                Err(failed) if is_misconfiguration(&failed) => format!("{endpoint}: {}", misconfigured.insert(failed)),
                Err(failed) => {
                    is_outage = true;
                    format!("{endpoint}: {failed}")
                }
            };
            reasons.push(why);
        }
        reasons.sort();
        // A replica may refuse a login that the absent primary would accept.
        Err(misconfigured.filter(|_| !is_outage).unwrap_or(Failed::NoPrimary(reasons, cause_of_all(&causes))))
    }

    async fn connect_if_writable(&self, host: &Host, limit: Duration) -> Result<Option<Session>, Failed> {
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
        // A full pooler accepts the login, and lets the first request wait. A slow server is slow at both.
        let mut connection = connection?;
        match within(limit.saturating_sub(began.elapsed()), connection.ping()).await {
            Ok(()) => Ok(Session { connection, endpoint, timeline: None }),
            Err(Failed::Silent(waited)) if waited > limit / 2 => {
                Err(Failed::Found(Cause::PoolerFull, "the login was accepted, but no session came".to_owned()))
            }
            Err(Failed::Silent(_)) => Err(Failed::Silent(limit)),
            Err(failed) => Err(failed),
        }
    }

    /// Asks the server, and remembers its answer.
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

    /// A host's own timeline may go down, after `pg_upgrade` or a restore.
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

    /// Says which server has replaced the one on `timeline`, if any has.
    pub fn replaced(&self, timeline: Option<u32>) -> Option<String> {
        let (own, latest) = (timeline?, self.latest.borrow());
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
