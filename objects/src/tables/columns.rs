//! Finds the columns of a row's type before there is any row.
//!
//! A derived `Deserialize` tells its deserializer the names of the struct's fields. [`Probe`] is a deserializer that
//! fails at once, and its error carries those names.

use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use std::fmt::Display;

/// The fields of `R` as serde names them, or `None` if `R` is not decoded as a struct.
pub(super) fn columns_of<R: DeserializeOwned>() -> Option<&'static [&'static str]> {
    R::deserialize(Probe).err()?.0
}

struct Probe;

#[derive(Debug, thiserror::Error)]
#[error("only the names of the fields were wanted")]
struct Fields(Option<&'static [&'static str]>);

impl de::Error for Fields {
    fn custom<T: Display>(_: T) -> Self {
        Self(None)
    }
}

impl<'de> Deserializer<'de> for Probe {
    type Error = Fields;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Fields> {
        Err(Fields(None))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Fields> {
        Err(Fields(Some(fields)))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
