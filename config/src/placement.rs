//! The configuration keys for moving shards between executors.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::Kind;
use crate::reader::Reader;
use leasehold_model::plan::Settings;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

key!(
    BY,
    "rebalance.by",
    Kind::OneOf(&["count", "load"]),
    "count",
    "What placement evens out: the number of shards, or the calls and costs that executors count."
);
key!(
    LOAD_WARNING,
    "rebalance.load_warning",
    Kind::Duration { min: Duration::from_millis(10), max: Duration::from_secs(24 * 3600) },
    unset "one lease" e.g. "5m",
    "A shard that loads for longer is a problem in status, and its executor gets no further moves meanwhile. \
     The load is not broken off."
);
key!(
    STOP_DRAIN,
    "executor.stop_drain",
    Kind::Duration { min: Duration::ZERO, max: HOUR },
    "10s",
    "How long a process that is asked to stop serves on while its shards move to others. Then it closes what is \
     left. 0s closes all at once."
);

/// Reads `rebalance.by` and `rebalance.load_warning`.
pub(crate) fn read(reader: &mut Reader) -> Settings {
    let by = reader.value(&BY, |text| text.parse().ok());
    let load_warning = reader.optional_duration(&LOAD_WARNING);
    reader.show_unset(&LOAD_WARNING, "", "unset: one lease");
    Settings { by, load_warning }
}
