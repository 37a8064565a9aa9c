//! Which service and version a process runs, and whether it may work beside this one.
//!
//! Any executor (a *host*) can be given any shard, so two services in one cluster would each see only a part of their
//! keys. To detect that, hosts name their service in every registration and renewal. Nothing is stored: a new leader
//! learns it from the next renewals.

use crate::error::Refusal;
use crate::ids::{InvalidValue, ServiceName, Version};
use serde::Serialize;
use std::num::NonZeroU32;

/// The service of every executor that runs agents.
pub const AGENTS_SERVICE: &str = "shard-executor";

/// The oldest release that can run in one cluster with this one: the last release.
pub const OLDEST_PEER: &str = "0.1.7";

const SERVICE: &str = "service";
const VERSION: &str = "version";

/// What a process says of itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
pub struct Program {
    /// A host's service. For a manager, the only service that it accepts.
    pub service: Option<ServiceName>,
    /// Its version of Leasehold.
    pub version: Option<Version>,
    /// How many partitions its objects database has, once it knows of any.
    #[serde(skip)]
    pub partitions: Option<NonZeroU32>,
}

impl Program {
    /// A program of which these parts are known.
    #[must_use]
    pub const fn new(service: Option<ServiceName>, version: Option<Version>) -> Self {
        Self { service, version, partitions: None }
    }

    /// A program that names this release, and no service.
    pub(crate) fn of_this_release() -> Self {
        Self::new(None, Version::new(env!("CARGO_PKG_VERSION")).ok())
    }

    /// Refuses a `peer` that is older than [`OLDEST_PEER`]. Release 0.1.0 named no version.
    ///
    /// # Errors
    /// Names both versions.
    pub fn check_release(&self, peer: Option<&Version>) -> Result<(), InvalidValue> {
        let Some(ours) = &self.version else { return Ok(()) };
        let theirs = peer.map_or("0.1.0", Version::as_str);
        if release_numbers(theirs) >= release_numbers(OLDEST_PEER) {
            return Ok(());
        }

        let accepted = format!(
            "{OLDEST_PEER} or later, to run beside Leasehold {ours}. Upgrade the cluster to {OLDEST_PEER} first, or stop all of \
             its processes before you start the new ones"
        );
        Err(InvalidValue::new(VERSION, theirs, accepted))
    }

    /// Checks a `host` against this manager's program. It is refused if it is too old, or if both name a service and the
    /// two differ (E11).
    pub(crate) fn accept(&self, host: &Self) -> Result<(), Refusal> {
        self.check_release(host.version.as_ref()).map_err(Refusal::InvalidField)?;
        match (&self.service, &host.service) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                let accepted = format!(
                    "{ours}, the manager's cluster.service. Give each service its own cluster, or correct the option `service`"
                );
                Err(Refusal::InvalidField(InvalidValue::new(SERVICE, theirs, accepted)))
            }
            _ => Ok(()),
        }
    }

    /// Refuses this host if other hosts are `running`, and none of them names its service.
    pub(crate) fn check_service_among<'a>(
        &self,
        running: impl Iterator<Item = &'a ServiceName>,
    ) -> Result<(), InvalidValue> {
        let Some(ours) = &self.service else { return Ok(()) };
        let mut running = running.peekable();
        let Some(&theirs) = running.peek() else { return Ok(()) };
        if running.any(|service| service == ours) {
            return Ok(());
        }

        let accepted = format!(
            "{theirs}, the service of the running executors. Give each service its own cluster. If this is the same \
             service, set the option `service` to that name, or set the managers' cluster.service to *"
        );
        Err(InvalidValue::new(SERVICE, ours, accepted))
    }
}

/// The numbers with which a version begins: `[0, 1, 7]` for `0.1.7+3fa9c1d2e4b5`.
fn release_numbers(version: &str) -> Vec<u64> {
    version.split(['.', '+', '-']).take(3).map_while(|number| number.parse().ok()).collect()
}

/// Whether `refusal` comes from [`Program::accept`].
pub(crate) fn is_wrong_program(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::InvalidField(invalid) if invalid.field == SERVICE || invalid.field == VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(version: Option<&str>) -> Program {
        Program::new(None, version.map(|it| it.parse().unwrap()))
    }

    #[test]
    fn a_host_before_the_last_release_is_refused_with_both_versions() {
        let manager = at(Some("0.2.0+abc"));
        for accepted in ["0.1.7", "0.1.7+21f85dff4c69", "0.1.10", "0.2.0", "1.0.0-rc.1"] {
            assert_eq!(manager.accept(&at(Some(accepted))), Ok(()), "{accepted}");
        }
        for (version, named) in [(Some("0.1.6+ff"), "0.1.6+ff"), (Some("dev"), "dev"), (None, "0.1.0")] {
            let refusal = manager.accept(&at(version)).unwrap_err();
            assert!(is_wrong_program(&refusal));
            assert!([named, "0.2.0+abc"].iter().all(|it| refusal.to_string().contains(it)), "{refusal}");
        }
    }
}
