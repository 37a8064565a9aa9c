//! The frames of PostgreSQL's protocol.

use super::Stream;
use std::io::{Error, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The kind of the server's errors.
pub(super) const ERROR: u8 = b'E';

pub(super) struct Message {
    pub kind: u8,
    pub body: Vec<u8>,
}

impl Message {
    pub async fn read(from: &mut impl Stream, max_bytes: u32) -> Result<Self> {
        Ok(Self { kind: from.read_u8().await?, body: read_body(from, max_bytes).await? })
    }

    /// Its SQLSTATE, if it is an error.
    pub fn state(&self) -> Option<&str> {
        if self.kind != ERROR {
            return None;
        }
        let mut fields = self.body.split(|byte| *byte == 0);
        str::from_utf8(fields.find_map(|field| field.strip_prefix(b"C"))?).ok()
    }
}

pub(super) async fn read_body(from: &mut impl Stream, max_bytes: u32) -> Result<Vec<u8>> {
    let length = from.read_u32().await?;
    if !(4..=max_bytes).contains(&length) {
        return Err(Error::other("a message has an invalid length"));
    }
    let mut body = vec![0; length as usize - 4];
    from.read_exact(&mut body).await?;
    Ok(body)
}

/// Encodes a message as its kind, its length and its body. `kind` is empty for the startup message.
pub(super) fn frame(kind: &[u8], body: &[u8]) -> Vec<u8> {
    [kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Sends one [`frame`] at once.
pub(super) async fn write(to: &mut impl Stream, kind: &[u8], body: &[u8]) -> Result<()> {
    to.write_all(&frame(kind, body)).await?;
    to.flush().await
}
