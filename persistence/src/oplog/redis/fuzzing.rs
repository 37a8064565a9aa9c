//! Feeds arbitrary bytes to the decoders of Redis' entries and of the scripts' answers, for [`crate::fuzzing`].

use super::values::{accepted, decode, encode};
use crate::oplog::{EntryIndex, Writer};
use leasehold_model::{ExecutorId, ShardEpoch};

pub(crate) fn decode_entry(bytes: &[u8]) {
    let Ok(entry) = decode(b"1", bytes, "here") else { return };
    let written = encode(entry.writer, &entry.entry);
    assert_eq!(decode(b"1", &written, "here").as_ref(), Ok(&entry));
}

/// Decodes `bytes` as a script's answer, whose words are separated by zero bytes.
pub(crate) fn decode_answer(bytes: &[u8]) {
    let words = bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    let offered = Writer { epoch: ShardEpoch::MAX, executor: ExecutorId::from_u128(1) };
    let _ = accepted(words, offered, EntryIndex(1), "here");
}
