//! Entry points for the fuzzers in `fuzz/`. A decoder must turn any bytes into a value or an error, and never panic.

/// Decodes `bytes` as a stored value. The first byte chooses the kind of value.
///
/// # Panics
/// If a decoded value does not survive being encoded again, which is the bug that the fuzzer looks for.
pub fn decode_any(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    match kind {
        #[cfg(feature = "redis")]
        0..=63 => crate::oplog::redis::fuzzing::decode_entry(rest),
        #[cfg(feature = "redis")]
        64..=95 => crate::oplog::redis::fuzzing::decode_answer(rest),
        #[cfg(feature = "etcd")]
        96..=255 => crate::cluster::etcd::fuzzing::decode_any(*kind, rest),
        #[cfg(not(all(feature = "redis", feature = "etcd")))]
        _ => {}
    }
}

/// Decodes `bytes` as a chunk of the archive layer, and as an object's path.
///
/// # Panics
/// If a decoded chunk or path does not survive being encoded again.
pub fn decode_archive(bytes: &[u8]) {
    crate::oplog::layers::chunk::decode_any(bytes);

    let text = String::from_utf8_lossy(bytes);
    if let Some(path) = crate::oplog::layers::names::ObjectPath::parse(&text) {
        assert_eq!(path.to_string(), text);
    }
}
