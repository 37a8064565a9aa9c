//! Which service and version a process runs.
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

const FIELD: &str = "service";

/// What a process says of itself. Hosts of version 0.1.0 say nothing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
#[non_exhaustive]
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

    /// Checks a `host` against this manager's program. It is refused if both name a service, and the two differ (E11).
    pub(crate) fn accept(&self, host: &Self) -> Result<(), Refusal> {
        match (&self.service, &host.service) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                let accepted = format!(
                    "{ours}, the manager's cluster.service. Give each service its own cluster, or correct the option `service`"
                );
                Err(Refusal::InvalidField(InvalidValue::new(FIELD, theirs, accepted)))
            }
            _ => Ok(()),
        }
    }
}

/// Whether `refusal` comes from [`Program::accept`].
pub(crate) fn is_wrong_service(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::InvalidField(invalid) if invalid.field == FIELD)
}
