//! Tries whether the unit can open a new session with the database, whenever the core doubts that.
//!
//! This is a task of its own, because a login may hang for longer than the unit's row stays live.

use super::Shared;
use leasehold_model::contact::ROUND;
use std::sync::Arc;
use tokio::time::sleep;

/// Runs until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        sleep(ROUND).await;
        if !shared.with_core(|core, now| core.wants_login(now)) {
            continue;
        }

        let is_answered = shared.values.answers_login().await;
        shared.with_core(|core, now| core.tried_login(now, is_answered));
    }
}
