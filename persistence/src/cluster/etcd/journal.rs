//! The journal, which makes a list of operations atomic although it does not fit into one transaction.
//!
//! The list is first stored in etcd, split into *pieces*. Then the operations are carried out, and finally the pieces
//! are deleted.
//!
//! A new leader looks for pieces before it reads the state. If it finds all of them, it carries the list out again. If
//! a piece is missing, the old leader was still storing the pieces or already deleting them. So either no operation was
//! carried out or all were, and the new leader only deletes the remaining pieces.

use super::keys::Keys;
use super::load::{Kind, Pairs, not_ours, pages};
use super::plan::{Limits, Op, Part, groups_of};
use super::values::{corrupt, encode};
use super::wire::{Sent, Wire};
use crate::cluster::Error;
use crate::etcd::Failure;
use std::ops::Range;

/// The size of a piece. It is below that of a chunk of shards, so any etcd that accepts chunks accepts pieces.
const PIECE_BYTES: usize = 16 << 10;

/// Adds a journal to `ops`: its pieces are put before the operations in `atomic`, and deleted after them.
///
/// The values of those operations must be JSON.
pub(super) fn around(keys: &Keys, mut ops: Vec<Op>, atomic: Range<usize>) -> Vec<Op> {
    let list: Vec<_> = (ops[atomic.clone()].iter())
        .map(|op| (keys.relative(&op.key), op.value.as_deref().map(String::from_utf8_lossy)))
        .collect();
    let list = encode(&list);

    let pieces = list.len().div_ceil(PIECE_BYTES);
    let piece = |at, value| Op { key: keys.journal_piece(at, pieces), value };
    // Insert the deletions first, so that `atomic.start` stays valid.
    ops.splice(atomic.end..atomic.end, (0..pieces).map(|at| piece(at, None)));
    let puts = list.chunks(PIECE_BYTES).enumerate().map(|(at, bytes)| piece(at, Some(bytes.to_vec())));
    ops.splice(atomic.start..atomic.start, puts);
    ops
}

/// The operations that finish a stored journal: its list if all `pieces` are there, and then their deletion.
fn remaining(keys: &Keys, pieces: Pairs) -> Result<Vec<Op>, Error> {
    let mut ops = Vec::new();
    let is_complete = pieces.iter().enumerate().all(|(at, (key, _))| *key == keys.journal_piece(at, pieces.len()));
    if is_complete {
        let list: Vec<u8> = pieces.iter().flat_map(|(_, bytes)| bytes).copied().collect();
        let list: Vec<(String, Option<String>)> =
            serde_json::from_slice(&list).map_err(|why| corrupt(&keys.journal(), why))?;
        ops.extend(list.into_iter().map(|(key, value)| Op { key: keys.absolute(&key), value: value.map(Vec::from) }));
    }
    ops.extend(pieces.into_iter().map(|(key, _)| Op { key, value: None }));
    Ok(ops)
}

/// Finishes or discards the journal of a leader that ended in mid-write. It is safe to repeat.
pub(super) async fn recover(wire: &Wire, limits: &mut Limits) -> Result<(), Error> {
    // Start again with a halved limit whenever etcd refuses a transaction as too large.
    'smaller: loop {
        // These reads need no common revision: only the leader writes, and each transaction below checks that this
        // process leads.
        let seen = wire.look().await?;
        let pieces = pages(wire, Kind::Journal, 0).await?;
        let pieces = pieces.ok_or_else(|| Error::Unavailable("etcd: compacted while the journal was read".into()))?;
        let Some((first, _)) = pieces.first() else { return Ok(()) };
        if !seen.leads {
            return Err(not_ours());
        }
        let head = seen.head.ok_or_else(|| corrupt(&wire.keys.head(), format!("there is none, beside {first}")))?;

        let mut changed_at = seen.changed_at;
        for ops in groups_of(remaining(&wire.keys, pieces)?, *limits) {
            let part = Part { ops, head: head.clone() };
            match wire.send(changed_at, &part).await {
                Sent::Landed(at) => changed_at = at,
                Sent::ConditionFailed(seen) if !seen.leads => return Err(not_ours()),
                Sent::ConditionFailed(_) => {
                    return Err(Error::Unavailable("etcd: the head changed during recovery".into()));
                }
                Sent::Failed(Failure::TooLarge(limit, why)) => {
                    *limits = limits.tightened(limit, &part).ok_or_else(|| super::indivisible(limit, &why, &part))?;
                    continue 'smaller;
                }
                Sent::Failed(failed) => return Err(Error::Unavailable(failed.why().to_owned())),
            }
        }
        return Ok(());
    }
}
