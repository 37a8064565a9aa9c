//! What the environment says of the application's supervisor.

use std::time::Duration;

/// pm2's default time between its stop signal and SIGKILL.
const PM2_KILL_TIMEOUT_MS: u64 = 1600;

/// How long after its stop signal the supervisor kills this process, if it says so. pm2 exports each of its options.
pub(crate) fn kill_timeout() -> Option<Duration> {
    std::env::var_os("pm_id")?;
    let number = |name| std::env::var(name).ok()?.parse().ok().filter(|ms| *ms > 0);
    let ms = number("kill_timeout").or_else(|| number("PM2_KILL_TIMEOUT"));
    Some(Duration::from_millis(ms.unwrap_or(PM2_KILL_TIMEOUT_MS)))
}
