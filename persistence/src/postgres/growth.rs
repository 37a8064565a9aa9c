//! Decides when an elastic pool opens another session: when its callers have waited too long, and the server has room.
//!
//! An elastic pool may always have one session. Any further session is an *extra* session. The pool closes an extra
//! session that stays idle, or when the server runs short of connections.

use sqlx::postgres::PgConnection;
use std::time::Duration;
use tokio::time::Instant;

/// An extra session is kept only if this many connections remain free at the server. Four are meant for a Leasehold
/// process that is starting, and two for an operator's commands.
const HEADROOM: i32 = 6;
/// How long callers may wait within each [`WINDOW`] before a session is added.
const PATIENCE: Duration = Duration::from_millis(50);
const WINDOW: Duration = Duration::from_secs(1);
/// How long the pool stops growing after the server had no room, or after a new session could not be opened.
const PAUSE: Duration = Duration::from_secs(5);
/// How often a pool with extra sessions checks that the server still has enough free connections.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// An extra session that is idle for so long is closed.
pub(super) const IDLE_FOR: Duration = Duration::from_secs(10);

/// How far one pool may grow.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    /// How many connections extra sessions leave free at the server, in addition to [`HEADROOM`].
    pub reserve: u32,
    pub max_sessions: Option<usize>,
}

impl Limits {
    pub(super) fn allow(self, sessions: usize) -> bool {
        self.max_sessions.is_none_or(|max| sessions <= max)
    }
}

/// The timers of one elastic pool.
pub(super) struct Growth {
    window_began: Instant,
    /// How long callers have waited in the current window.
    waited: Duration,
    paused_until: Instant,
    /// When the server's room was last checked.
    checked: Instant,
}

impl Growth {
    pub fn new(now: Instant) -> Self {
        Self { window_began: now, waited: Duration::ZERO, paused_until: now, checked: now }
    }

    /// When a caller that begins to wait `now` may add a session.
    pub fn due(&mut self, now: Instant) -> Instant {
        if now - self.window_began > WINDOW {
            self.begin_window(now);
        }
        self.paused_until.max(now + PATIENCE.saturating_sub(self.waited))
    }

    pub fn note_wait(&mut self, waited: Duration) {
        self.waited += waited;
    }

    /// Resets the time that callers have waited to zero. The pool must call this whenever it adds a session.
    pub fn begin_window(&mut self, now: Instant) {
        self.window_began = now;
        self.waited = Duration::ZERO;
    }

    pub fn pause(&mut self, now: Instant) {
        self.paused_until = now + PAUSE;
    }

    /// Whether a check of the server's room is due. If so, the caller must make it, and the next is due later.
    pub fn take_check(&mut self, now: Instant) -> bool {
        let is_due = now - self.checked >= CHECK_EVERY;
        if is_due {
            self.checked = now;
        }
        is_due
    }
}

/// Whether at least [`HEADROOM`] plus `reserve` connections are still free. The server, the database and the role each
/// have a connection limit, and the tightest one counts.
pub(super) async fn has_room(connection: &mut PgConnection, reserve: u32) -> sqlx::Result<bool> {
    const ROOM: &str = "SELECT $1 <= least( \
             current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
                 - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*), \
             (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()) \
                 - count(*) FILTER (WHERE datname = current_database()), \
             (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user) \
                 - count(*) FILTER (WHERE usename = session_user) \
         ) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL";
    let wanted = HEADROOM + reserve.cast_signed();
    let rows = sqlx::query_scalar::<_, bool>(ROOM).bind(wanted).fetch_all(connection).await?;
    Ok(rows == [true])
}
