//! `--exit-on-refused-password`: ends a unit, so that its platform can start it with the new password.

use super::Plan;
use crate::cli::{Exit, Failure};
use crate::unit::{Status, Statuses};
use std::time::Duration;
use tokio::time::sleep;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Looks in a row that find the password refused, and so end the unit. A password file may be changed a moment after the database.
const MAX_REFUSALS: u32 = 3;

/// U12: resolves when the unit can serve nothing, and the database refuses its password.
pub(super) async fn locked_out(plan: &Plan, statuses: &Statuses) -> Failure {
    let serves = |status: &Status| status.serves() && status.report.as_ref().is_some_and(|it| !it.store_fails);
    let (has_executors, mut refusals) = (plan.application_ports().next().is_some(), 0);
    while refusals < MAX_REFUSALS {
        sleep(LOOK_EVERY).await;
        // Open sessions outlast a change of the password, so the unit may not have logged in since.
        let is_idle = if has_executors { !statuses.any(serves) } else { plan.values.was_password_refused() };
        refusals = if is_idle && is_refused(plan, statuses).await { refusals + 1 } else { 0 };
    }
    Failure::new(
        Exit::TryAgain,
        "--store: password refused, and this unit can serve nothing; start it with the new one",
    )
}

/// The application's logins may have got this machine blocked before the unit could see a refusal. So its report counts too,
/// unless the unit's own login succeeds.
async fn is_refused(plan: &Plan, statuses: &Statuses) -> bool {
    if plan.values.refuses_password().await {
        return true;
    }

    let is_reported = statuses.any(|status| status.report.as_ref().is_some_and(|it| it.password_refused));
    is_reported && !plan.values.was_password_accepted()
}

/// Gives a start that has failed for the password the same exit code.
pub(super) fn failed_start(plan: &Plan, failure: Failure) -> Failure {
    let is_meant = plan.options.exit_on_refused_password && plan.values.was_password_refused();
    if is_meant { Failure { exit: Exit::TryAgain, ..failure } } else { failure }
}
