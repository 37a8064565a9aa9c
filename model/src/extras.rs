//! Optional parts of a registration. They travel beside [`Registration`](crate::message::Registration), whose fields are fixed.

use crate::host_report::HostReport;
use crate::ids::ExecutorId;
use crate::membership::SecretHash;
use crate::oplog_store::OplogStoreRef;
use crate::program::Program;

/// What an executor may add to its registration. The default adds nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct RegistrationExtras {
    /// The oplog store that it uses. An executor that names none is not checked.
    pub oplog_store: Option<OplogStoreRef>,
    /// The id that this process had before it lost its registration. Such a process takes the name from no other process.
    pub previous_life: Option<ExecutorId>,
    /// What its host cannot serve.
    pub report: HostReport,
    /// Its service and version.
    pub program: Program,
    /// Hash of its tunnel secret, if callers reach it through a tunnel. Only a follower may have one.
    pub tunnel_hash: Option<SecretHash>,
}
