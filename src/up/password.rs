//! `--exit-on-refused-password`: ends a unit whose database password has been changed.
//!
//! A running process cannot get a new password from its environment. So the unit exits with [`Exit::TryAgain`], and its
//! platform starts it with the new one.

use super::Plan;
use crate::cli::{Exit, Failure};
use crate::unit::{Status, Statuses};
use std::time::Duration;
use tokio::time::sleep;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// So many checks in a row must find the password refused, because a password file may change a moment after the database.
const MAX_REFUSALS: u32 = 3;

/// Waits until the unit can serve nothing and the database refuses its password (U12).
pub(super) async fn locked_out(plan: &Plan, statuses: &Statuses) -> Failure {
    let serves = |status: &Status| status.serves() && status.report.as_ref().is_some_and(|it| !it.store_fails);
    let has_executors = plan.application_ports().next().is_some();

    let mut refusals = 0;
    while refusals < MAX_REFUSALS {
        sleep(CHECK_EVERY).await;

        // Open sessions outlast a change of the password, so the unit may still be working. A unit without executors has
        // stopped working once one of its own logins was refused.
        let serves_nothing = if has_executors { !statuses.any(serves) } else { plan.values.was_password_refused() };
        if serves_nothing && is_refused(plan, statuses).await {
            refusals += 1;
        } else {
            refusals = 0;
        }
    }

    Failure::new(
        Exit::TryAgain,
        "--store: password refused, and this unit can serve nothing; start it with the new one",
    )
}

/// Whether the database refuses the password, as the unit or its application has seen.
///
/// The application's failed logins may make the database block this machine. The unit's own login then fails without a
/// refusal of the password. So a refusal that the application reports counts too, unless the unit's own login succeeds.
async fn is_refused(plan: &Plan, statuses: &Statuses) -> bool {
    if plan.values.refuses_password().await {
        return true;
    }

    let is_reported = statuses.any(|status| status.report.as_ref().is_some_and(|it| it.password_refused));
    is_reported && !plan.values.was_password_accepted()
}

/// Gives `failure` the exit code of [`locked_out`], if the flag is set and the password was refused during the start.
pub(super) fn failed_start(plan: &Plan, failure: Failure) -> Failure {
    let is_locked_out = plan.options.exit_on_refused_password && plan.values.was_password_refused();
    if is_locked_out { Failure { exit: Exit::TryAgain, ..failure } } else { failure }
}
