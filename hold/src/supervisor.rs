//! Reads from the environment how soon the application's supervisor will kill it after a stop signal.

use std::time::Duration;

/// pm2's default time between its stop signal and SIGKILL.
const PM2_KILL_TIMEOUT_MS: u64 = 1600;

/// How long after its stop signal the supervisor kills this process. This is known only under pm2, which exports its
/// options as environment variables.
pub(crate) fn kill_timeout() -> Option<Duration> {
    // pm2 sets this variable in every process that it starts.
    std::env::var_os("pm_id")?;
    let number = |name| std::env::var(name).ok()?.parse().ok().filter(|ms| *ms > 0);
    let ms = number("kill_timeout").or_else(|| number("PM2_KILL_TIMEOUT"));
    Some(Duration::from_millis(ms.unwrap_or(PM2_KILL_TIMEOUT_MS)))
}
