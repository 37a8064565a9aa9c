//! Finds the ends of WebSocket frames in a stream of bytes (RFC 6455, section 5.2).
//!
//! A proxy that forwards such a stream needs this, because it may insert a close frame only between two frames.

/// The opcode of a close frame.
const CLOSE: u8 = 8;

/// The position in the frames that a server sends. They are never masked.
#[derive(Debug, Default)]
pub struct Frames {
    /// The bytes of an incomplete frame header, fewer than 10.
    header: Vec<u8>,
    payload_left: u64,
    has_closed: bool,
}

impl Frames {
    /// Whether a close frame may follow now: no frame is under way, and no close frame has passed.
    #[must_use]
    pub const fn may_close(&self) -> bool {
        self.is_between() && !self.has_closed
    }

    /// Whether no frame is under way.
    #[must_use]
    pub const fn is_between(&self) -> bool {
        self.header.is_empty() && self.payload_left == 0
    }

    /// Advances the position past all of `bytes`.
    pub fn pass(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.advance(bytes)..];
        }
    }

    /// Advances the position to the end of the frame under way, or to the end of `bytes` if that comes first. Returns
    /// the number of bytes consumed.
    pub fn finish(&mut self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        while passed < bytes.len() && !self.is_between() {
            passed += self.advance(&bytes[passed..]);
        }
        passed
    }

    /// Advances the position by at least one byte, but never past the end of a frame. Returns the number of bytes
    /// consumed. `bytes` must not be empty.
    pub fn advance(&mut self, bytes: &[u8]) -> usize {
        if self.payload_left > 0 {
            let passed = bytes.len().min(self.payload_left.try_into().unwrap_or(usize::MAX));
            self.payload_left -= passed as u64;
            return passed;
        }

        self.header.push(bytes[0]);
        if let Some(length) = payload_length(&self.header) {
            self.payload_left = length;
            self.has_closed |= self.header[0] & 0x0f == CLOSE;
            self.header.clear();
        }
        1
    }
}

/// The length of the payload that a frame header announces. `None` until the header is complete.
fn payload_length(header: &[u8]) -> Option<u64> {
    Some(match header.get(1)? & 0x7f {
        126 => u16::from_be_bytes(header[2..].try_into().ok()?).into(),
        127 => u64::from_be_bytes(header[2..].try_into().ok()?),
        short => short.into(),
    })
}
