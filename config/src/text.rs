//! Decodes text files as editors and shells save them: UTF-8 or UTF-16, with or without a byte order mark.

/// The error for a file that is not text in a supported encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}; save the file as UTF-8")]
pub struct Undecodable {
    /// The first line that cannot be read, from 1.
    pub line: usize,
    what: String,
}

impl Undecodable {
    /// An error at the position after `read`, the UTF-8 text that was decoded so far.
    fn after(read: &[u8], what: impl Into<String>) -> Self {
        Self { line: read.split(|byte| *byte == b'\n').count(), what: what.into() }
    }
}

/// The text in `bytes`, without a byte order mark. Code pages such as Windows-1252 cannot be told apart and are
/// refused.
///
/// # Errors
/// Names the first line that cannot be read.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(Undecodable::after(&[], "is UTF-32")),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, UTF-16 is known by the zero bytes of two Latin characters.
        [1..=0xff, 0, 1..=0xff, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0xff, 0, 1..=0xff, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }?;
    match text.split_once('\0') {
        Some((read, _)) => Err(Undecodable::after(read.as_bytes(), "has a zero byte, as UTF-16 and binary files do")),
        None => Ok(text),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, Undecodable> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (read, rest) = bytes.split_at(error.valid_up_to());
        Undecodable::after(read, format!("is not UTF-8 (byte {:#04x})", rest[0]))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Undecodable> {
    let half = |read: &str| Undecodable::after(read.as_bytes(), "has half a UTF-16 character");
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(character.map_err(|_| half(&text))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(half(&text)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_are_read_with_and_without_a_byte_order_mark() {
        let text = "Jürgen 😀\r\ncafé";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 = |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect();
            for bytes in [saved.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
            }
        }
    }

    #[test]
    fn what_cannot_be_decoded_is_named_with_its_line() {
        for (bytes, line, part) in [
            (&b"Anna\r\nJ\xfcrgen"[..], 2, "is not UTF-8 (byte 0xfc)"),
            (b"\xff\xfea\0\n\0\x00\xd8a\0", 2, "half a UTF-16 character"),
            (b"\xff\xfea\0b", 1, "half a UTF-16 character"),
            (b"\xff\xfe\0\0a\0\0\0", 1, "is UTF-32"),
            (b"a\nb\nc\0", 3, "zero byte"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert!(error.line == line && error.to_string().contains(part), "{error:?}");
        }
    }
}
