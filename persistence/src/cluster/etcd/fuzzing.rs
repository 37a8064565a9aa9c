//! Feeds arbitrary bytes to the decoders of etcd's values, for [`crate::fuzzing`].

use super::values::{decode_chunk, decode_executor, decode_head, encode, encode_executor};
use crate::cluster::Error;

/// Decodes `bytes` as the kind of value that `kind` chooses. A chunk is decoded as the one that begins with shard 0.
pub(crate) fn decode_any(kind: u8, bytes: &[u8]) {
    match kind % 3 {
        0 => assert_stable(bytes, |bytes| decode_head("head", bytes).map(|head| encode(&head))),
        1 => assert_stable(bytes, |bytes| decode_executor("executor", bytes).map(|row| encode_executor(&row))),
        _ => {
            let Ok(rows) = decode_chunk("chunk", 0, bytes) else { return };
            assert!(rows.windows(2).all(|pair| pair[0].0 < pair[1].0), "ascending, each shard once");
        }
    }
}

/// If `bytes` can be decoded and encoded again, asserts that doing so a second time changes nothing.
fn assert_stable(bytes: &[u8], reencode: impl Fn(&[u8]) -> Result<Vec<u8>, Error>) {
    let Ok(written) = reencode(bytes) else { return };
    assert_eq!(reencode(&written).as_ref(), Ok(&written));
}
