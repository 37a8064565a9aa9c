//! When an elastic pool takes another session: its callers wait, and the server has room.

use sqlx::postgres::PgConnection;
use std::time::Duration;
use tokio::time::Instant;

/// The connections that extra sessions leave free: four for a unit that starts, and two for commands.
const HEADROOM: i32 = 6;
/// How long callers may wait within each [`WINDOW`] before a session is added.
const PATIENCE: Duration = Duration::from_millis(50);
const WINDOW: Duration = Duration::from_secs(1);
/// The pause after the server had no room, or gave no session.
const PAUSE: Duration = Duration::from_secs(5);
/// How often the room is checked while there are extra sessions.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// An extra session that is idle for so long is closed.
pub(super) const IDLE_FOR: Duration = Duration::from_secs(10);

/// How far one pool may grow.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    /// Extra sessions leave so many more connections free than usual.
    pub reserve: u32,
    pub max_sessions: Option<usize>,
}

impl Limits {
    pub(super) fn allow(self, sessions: usize) -> bool {
        self.max_sessions.is_none_or(|max| sessions <= max)
    }
}

pub(super) struct Growth {
    /// When the window began, and how long callers have waited in it.
    waited: (Instant, Duration),
    paused_until: Instant,
    checked: Instant,
}

impl Growth {
    pub fn new(now: Instant) -> Self {
        Self { waited: (now, Duration::ZERO), paused_until: now, checked: now }
    }

    /// When a caller that begins to wait `now` may add a session.
    pub fn due(&mut self, now: Instant) -> Instant {
        if now - self.waited.0 > WINDOW {
            self.waited = (now, Duration::ZERO);
        }
        self.paused_until.max(now + PATIENCE.saturating_sub(self.waited.1))
    }

    pub fn note_wait(&mut self, waited: Duration) {
        self.waited.1 += waited;
    }

    /// A session is being added.
    pub fn begin(&mut self, now: Instant) {
        self.waited = (now, Duration::ZERO);
    }

    pub fn pause(&mut self, now: Instant) {
        self.paused_until = now + PAUSE;
    }

    /// Whether the caller is to check the room.
    pub fn take_check(&mut self, now: Instant) -> bool {
        let is_due = now - self.checked >= CHECK_EVERY;
        if is_due {
            self.checked = now;
        }
        is_due
    }
}

/// Whether [`HEADROOM`] and `reserve` are left under the limits of the server, the database and the role.
pub(super) async fn has_room(connection: &mut PgConnection, reserve: u32) -> sqlx::Result<bool> {
    const ROOM: &str = "SELECT $1 <= least( \
             current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
                 - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*), \
             (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()) \
                 - count(*) FILTER (WHERE datname = current_database()), \
             (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user) \
                 - count(*) FILTER (WHERE usename = session_user) \
         ) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL";
    Ok(sqlx::query_scalar::<_, bool>(ROOM).bind(HEADROOM + reserve.cast_signed()).fetch_all(connection).await?
        == [true])
}
