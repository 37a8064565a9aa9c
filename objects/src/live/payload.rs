//! The content of one message.

use crate::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// A message from or to a client. Cheap to clone. A string converts into text, and a `Vec<u8>` into a binary message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Text.
    Text(Arc<str>),
    /// Bytes.
    Binary(Arc<[u8]>),
}

impl Payload {
    /// `value` as JSON text.
    ///
    /// # Errors
    /// JSON cannot express it.
    pub fn json(value: &impl Serialize) -> Result<Self, Error> {
        let text = serde_json::to_string(value).map_err(|why| Error::InvalidState(format!("message: {why}")))?;
        Ok(text.into())
    }

    /// Reads it as JSON.
    ///
    /// # Errors
    /// It is no `V`. The error is a rejection, so a handler that returns it closes the connection, and logs nothing.
    pub fn parse<V: DeserializeOwned>(&self) -> Result<V, Error> {
        let invalid = |why| Error::Rejected { code: "INVALID_MESSAGE".to_owned(), message: format!("message: {why}") };
        serde_json::from_slice(self.as_bytes()).map_err(invalid)
    }

    /// Its bytes. Text is in UTF-8.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.as_bytes().len()
    }
}

impl From<String> for Payload {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<&str> for Payload {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Binary(bytes.into())
    }
}
