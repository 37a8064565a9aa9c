//! Reads DER, the encoding of certificates. Every function returns `None` for input that is malformed.

use rustls::pki_types::UnixTime;
use std::time::{Duration, UNIX_EPOCH};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const IDENTIFIER: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// One value.
pub(super) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The tag, the length and the content.
    pub encoded: &'a [u8],
}

/// Reads elements from the start of its bytes, and keeps those that are not read yet.
pub(super) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn element(&mut self) -> Option<Element<'a>> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            ..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };

        let (content, rest) = rest.split_at_checked(length)?;
        let encoded = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag, content, encoded })
    }

    /// The content of the next element. Nothing is read if that has another tag, so this suits optional elements too.
    pub fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() != Some(&tag) {
            return None;
        }
        Some(self.element()?.content)
    }

    /// The elements within the next one, which is a sequence.
    pub fn sequence(&mut self) -> Option<Self> {
        self.take(SEQUENCE).map(Self)
    }

    /// An optional boolean whose default is false.
    pub fn flag(&mut self) -> bool {
        self.take(BOOLEAN).is_some_and(|value| value != [0])
    }

    /// The bytes of a bit string, without its count of unused bits.
    pub fn bits(&mut self) -> Option<&'a [u8]> {
        self.take(BIT_STRING)?.get(1..)
    }

    /// A time. One before 1970 becomes the start of 1970.
    pub fn time(&mut self) -> Option<UnixTime> {
        let digits = match self.take(UTC_TIME) {
            Some(short) if short < b"50".as_slice() => [b"20", short].concat(),
            Some(short) => [b"19", short].concat(),
            None => self.take(GENERALIZED_TIME)?.to_vec(),
        };
        let text = String::from_utf8(digits).ok().filter(|text| text.is_ascii() && text.len() == 15)?;
        if text.as_str() < "1970" {
            return Some(UnixTime::since_unix_epoch(Duration::ZERO));
        }

        let date = [&text[..4], &text[4..6], &text[6..8]].join("-");
        let time = [&text[8..10], &text[10..12], &text[12..]].join(":");
        let parsed = humantime::parse_rfc3339(&format!("{date}T{time}")).ok()?;
        parsed.duration_since(UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}
