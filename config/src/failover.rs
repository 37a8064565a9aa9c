//! `leadership.demotion_time`, which protects a cluster from a failover of PostgreSQL that loses commits.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::{self, Kind, StorageUrl};
use crate::leadership::warn_if_set;
use crate::reader::Reader;
use std::time::Duration;

const SHORTEST: Duration = Duration::from_millis(1);
const LONGEST: Duration = Duration::from_secs(3600);

// The default equals the default `ttl` of Patroni.
key!(
    DEMOTION_TIME,
    "leadership.demotion_time",
    Kind::Duration { min: SHORTEST, max: LONGEST },
    "30s",
    "PostgreSQL: how long a former primary may go on committing. Leave it empty only if a failover loses no commit."
);

/// Reads the key. Returns `None` if it is empty, or if `store` has no failovers.
pub(crate) fn demotion_time(reader: &mut Reader, store: &StorageUrl) -> Option<Duration> {
    let parse =
        |text: &str| if text.is_empty() { Some(None) } else { kind::duration(text, SHORTEST, LONGEST).map(Some) };
    let demotion_time = reader.value(&DEMOTION_TIME, parse);
    if matches!(store, StorageUrl::Postgres(_)) {
        return demotion_time;
    }

    warn_if_set(reader, &[&DEMOTION_TIME], "the store is not PostgreSQL");
    None
}
