//! What the cluster store and the election on etcd share: how a server is reached, what its errors mean, where keys
//! are.

mod connection;
mod error;
mod options;

pub use connection::EtcdConnection;
pub(crate) use error::{Failure, Limit, failure};
use error::{has_no_authentication, needs_login};
pub use options::{EtcdOptions, EtcdTls};

use leasehold_model::ClusterName;

/// The key in the election's queue that proves a leadership. Every write of the leader has the condition that this key
/// still exists with this creation revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderKey {
    /// The key.
    pub key: Vec<u8>,
    /// The etcd revision at which it was created.
    pub create_revision: i64,
}

/// The prefix of everything that belongs to `cluster`: `/leasehold/NAME/`. A name has no `/`, and each level ends with
/// one, so no prefix of one cluster is a prefix of another's keys.
#[must_use]
pub fn prefix(cluster: &ClusterName) -> String {
    format!("/leasehold/{}/", cluster.as_str())
}

/// The key that every write of `cluster` changes.
fn head_key(cluster: &ClusterName) -> String {
    format!("{}head", prefix(cluster))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_clusters_prefix_begins_another_clusters_keys() {
        let names = ["a", "a.", "a..", "..", "a-b", "aa", "head"].map(|name| ClusterName::new(name).unwrap());
        for one in &names {
            for other in names.iter().filter(|other| *other != one) {
                assert!(!prefix(other).starts_with(&prefix(one)), "{one} and {other}");
            }
        }
    }
}
