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
    unset "that of the running executors" e.g. "carts",
    "The only service whose processes may hold shards, or * for any. Agent executors are the service shard-executor."
);

/// The value that lets executors of any service join.
const ANY: &str = "*";

/// Reads the key. `None` if it is unset or names no single service, or if the binary's `keys` lack it.
pub(crate) fn read(reader: &mut Reader) -> Option<ServiceName> {
    let service = reader.optional(&SERVICE, |text| if text == ANY { Some(None) } else { text.parse().ok().map(Some) });
    reader.show_unset(&SERVICE, "", "unset");
    service.flatten()
}

/// Whether the key lets executors of any service join.
pub(crate) fn accepts_any(reader: &Reader) -> bool {
    reader.peek(&SERVICE, |text| Some(text == ANY)) == Some(true)
}
