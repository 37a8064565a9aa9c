//! The columns that both SQL stores read and write.

use super::{Alarm, Change, Encoded, Fence, Found, Row};

/// The column `generation` has the fence's count of writes in its low bits, so the tables are still those of 0.1.2.
/// Only the owner that wrote the column compares it.
const WRITES_BITS: u32 = 40;

pub(super) const fn generation(fence: &Fence) -> i64 {
    ((fence.generation << WRITES_BITS) + fence.writes).cast_signed()
}

pub(super) fn fence(shard: u32, (epoch, writer, generation): (i64, String, i64)) -> Fence {
    let (epoch, both) = (epoch.cast_unsigned(), generation.cast_unsigned());
    Fence { shard, epoch, writer: writer.into(), generation: both >> WRITES_BITS, writes: both % (1 << WRITES_BITS) }
}

/// Whether the fence is the reader's; then the row's version, size, `state`, `bytes` and alarm. A state that is too large is left out.
pub(super) type FoundColumns = (bool, Option<i64>, Option<i32>, Option<String>, Option<Vec<u8>>, Option<i64>);

pub(super) fn found((is_owner, version, size, json, bytes, alarm): FoundColumns) -> Found {
    let state = json.map(|it| Encoded::Json(it.into())).or_else(|| bytes.map(|it| Encoded::Bytes(it.into())));
    match (size, state) {
        _ if !is_owner => Found::OtherFence,
        (Some(size), None) => Found::Larger(size.unsigned_abs() as usize),
        (_, state) => Found::Row(Row { version: version.map_or(0, i64::cast_unsigned), state, alarm }),
    }
}

pub(super) fn alarm((shard, key, at, due, failures): (i32, String, i64, i64, i32)) -> Alarm {
    Alarm { shard: shard.cast_unsigned(), key: key.into(), at, due, failures: failures.unsigned_abs() }
}

pub(super) fn json(change: &Change) -> Option<&str> {
    if let Encoded::Json(text) = change.state()? { Some(text) } else { None }
}

pub(super) fn bytes(change: &Change) -> Option<&[u8]> {
    if let Encoded::Bytes(bytes) = change.state()? { Some(bytes) } else { None }
}
