//! Decodes text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark.

/// The error for a file that is not text in a supported encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("is not UTF-8, or UTF-16 with a byte order mark; save the file as UTF-8")]
pub struct Undecodable {
    /// The first line that cannot be read, from 1.
    pub line: usize,
}

/// The text in `bytes`, without a byte order mark.
///
/// # Errors
/// Names the first line that has malformed bytes, or a zero, which no text has.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    match text.split_once(|it| it == '\0' || (is_malformed && it == char::REPLACEMENT_CHARACTER)) {
        Some((read, _)) => Err(Undecodable { line: read.split('\n').count() }),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_is_read_and_so_is_utf16_with_a_byte_order_mark() {
        let text = "Jürgen 😀\r\ncaf\u{fffd}";
        let marked = format!("\u{feff}{text}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(unit));

        for bytes in [text.as_bytes(), marked.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
    }

    #[test]
    fn every_other_encoding_is_refused_with_its_line() {
        for (what, bytes, line) in [
            ("Windows-1252", &b"Anna\r\nJ\xfcrgen"[..], 2),
            ("half a pair of UTF-16", b"\xff\xfea\0\n\0\x00\xd8a\0", 2),
            ("half a unit of UTF-16", b"\xff\xfea\0b", 1),
            ("UTF-16 without a mark", b"a\0b\0", 1),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0", 1),
            ("binary", b"a\nb\nc\0", 3),
        ] {
            assert_eq!(decode(bytes), Err(Undecodable { line }), "{what}");
        }
    }
}
