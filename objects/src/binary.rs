//! Encodes bytes inside JSON, in a form that the Python and TypeScript packages read too.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::ops::Deref;

/// Bytes at any depth of an argument, a result or an entry. Python gets `bytes`, and TypeScript a `Uint8Array`.
///
/// They are encoded as Base64, so 3 bytes count as 4 towards a size limit. A plain `Vec<u8>` would be encoded as an
/// array of numbers instead.
///
/// Their JSON is `{"$leasehold:bytes": "BASE64"}`. If your own data has that form, TypeScript and untyped Python read
/// it as bytes too.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bytes(pub Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "bytes")]
struct Tagged {
    #[serde(rename = "$leasehold:bytes")]
    base64: String,
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Tagged { base64: STANDARD.encode(&self.0) }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let decoded = STANDARD.decode(Tagged::deserialize(deserializer)?.base64);
        decoded.map(Self).map_err(|why| de::Error::custom(format_args!("bytes: expected Base64: {why}")))
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Bytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }
}

impl From<Bytes> for Vec<u8> {
    fn from(bytes: Bytes) -> Self {
        bytes.0
    }
}
