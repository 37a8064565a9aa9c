//! `cluster.service` of a manager.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::Kind;
use crate::reader::Reader;
use leasehold_model::ServiceName;

key!(
    SERVICE,
    "cluster.service",
    Kind::Name,
    unset "any service may join" e.g. "carts",
    "The only service whose processes may hold shards. Agent executors are the service shard-executor."
);

/// Reads the key. `None` if it is unset, or if the binary's `keys` lack it.
pub(crate) fn read(reader: &mut Reader) -> Option<ServiceName> {
    let service = reader.optional(&SERVICE, |text| text.parse().ok());
    reader.show_unset(&SERVICE, "", "unset");
    service
}
