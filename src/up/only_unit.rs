//! Makes may-restart count units.
//!
//! The leader knows only executors, and allows a restart if there are two. But a unit's copies stop together.

use leasehold_model::Address;
use leasehold_model::status::ClusterStatus;

/// Blocks restarts if all executors that are not drained are copies of one unit, and nothing else blocks them.
///
/// `unit_of` names the unit of the executor at an address. An executor without a known unit counts by itself.
pub(super) fn protect(status: &mut ClusterStatus, unit_of: impl Fn(&Address) -> Option<Address>) {
    if status.restart_blocker(None).is_some() {
        return;
    }

    let mut takers = status.executors.iter().filter(|it| !it.draining);
    let Some(first) = takers.next() else { return };
    let Some(unit) = unit_of(&first.address) else { return };
    if takers.any(|other| unit_of(&other.address).as_ref() != Some(&unit)) {
        return;
    }

    let taker = first.name.clone();
    status.block_restarts(&format!("{unit} is the only unit that takes shards"));
    status.only_taker = Some(taker);
}
