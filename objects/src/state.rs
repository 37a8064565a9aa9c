//! Says how the type of an object's state is encoded and decoded.

use crate::{Encoded, Outline, format};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why a state cannot be encoded or decoded.
pub type CodecError = Box<dyn std::error::Error + Send + Sync>;

/// The state of an object. A type that has serde's traits and [`Default`] is stored as JSON. Implement this for any other.
///
/// Stored fields that a serde type does not know stay in the row. A record with such fields is recognised by its place,
/// or in a list by its `id` or its values. So moving it, or copying such an entry to another position, can fail the
/// turn. To avoid that, give its type a field `#[serde(flatten)] rest: serde_json::Map<String, Value>`.
pub trait State: Sized + Send + 'static {
    /// The state of a key that has no row.
    fn initial() -> Self;

    /// The form that is stored, of at most 4 MiB. An unchanged value must give the same bytes again.
    ///
    /// # Errors
    /// The turn fails, and stores nothing.
    fn encode(&self) -> Result<Encoded, CodecError>;

    /// Reads what [`encode`](Self::encode) wrote, perhaps in an earlier version of your program.
    ///
    /// # Errors
    /// Reads and turns of this key fail, and its row stays as it is.
    fn decode(stored: &Encoded) -> Result<Self, CodecError>;

    /// Describes the records in a serde type, so that fields which the type does not know can stay in its row.
    ///
    /// Do not implement it: your own [`encode`](Self::encode) alone decides what a row keeps.
    fn outline(&self) -> Option<Outline> {
        None
    }
}

impl<T: Serialize + DeserializeOwned + Default + Send + 'static> State for T {
    fn initial() -> Self {
        Self::default()
    }

    fn encode(&self) -> Result<Encoded, CodecError> {
        format::to_json(self)
    }

    fn decode(stored: &Encoded) -> Result<Self, CodecError> {
        format::from_json(stored)
    }

    fn outline(&self) -> Option<Outline> {
        Outline::of(self)
    }
}
