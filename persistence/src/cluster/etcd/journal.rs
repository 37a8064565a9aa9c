//! Makes operations all-or-none that do not fit one transaction.
//!
//! They are first stored as a list, in pieces, then carried out, and then the pieces are deleted. A new leader that finds
//! every piece carries the list out again before it reads the state. If a piece is missing, either none of the operations
//! was carried out or all were, and it only deletes the other pieces.

use super::keys::Keys;
use super::load::{Kind, Pairs, not_ours, pages};
use super::plan::{Limits, Op, Part, groups_of};
use super::values::{corrupt, encode};
use super::wire::{Sent, Wire};
use crate::cluster::Error;
use crate::etcd::Failure;
use std::ops::Range;

/// Smaller than a chunk of shards, so every etcd that can be used takes a piece.
const PIECE_BYTES: usize = 16 << 10;

/// `ops` with a journal around those in `atomic`, whose values are JSON.
pub(super) fn around(keys: &Keys, mut ops: Vec<Op>, atomic: Range<usize>) -> Vec<Op> {
    let list: Vec<_> = (ops[atomic.clone()].iter())
        .map(|op| (keys.relative(&op.key), op.value.as_deref().map(String::from_utf8_lossy)))
        .collect();
    let list = encode(&list);
    let pieces = list.len().div_ceil(PIECE_BYTES);
    let piece = |at, value| Op { key: keys.journal_piece(at, pieces), value };
    ops.splice(atomic.end..atomic.end, (0..pieces).map(|at| piece(at, None)));
    let puts = list.chunks(PIECE_BYTES).enumerate().map(|(at, bytes)| piece(at, Some(bytes.to_vec())));
    ops.splice(atomic.start..atomic.start, puts);
    ops
}

/// What is left to do for the pieces that were found.
fn remaining(keys: &Keys, pieces: Pairs) -> Result<Vec<Op>, Error> {
    let mut ops = Vec::new();
    if pieces.iter().enumerate().all(|(at, (key, _))| *key == keys.journal_piece(at, pieces.len())) {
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
    // Each round halves a limit.
    'smaller: loop {
        // Read as it is now: only the leader writes, and the transactions below check that this is the leader.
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
                Sent::Not(seen) if !seen.leads => return Err(not_ours()),
                Sent::Not(_) => return Err(Error::Unavailable("etcd: the head changed during recovery".into())),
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
