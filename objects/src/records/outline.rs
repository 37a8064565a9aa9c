//! The types of a state's records, which JSON does not show: two variants may have the same fields.

use super::json::hash;
use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;
use std::collections::BTreeMap;

/// Which type each record in a serde state has. See [`State::outline`](crate::State::outline).
#[derive(Debug, PartialEq, Eq)]
pub struct Outline {
    /// Empty for a list or a map.
    name: &'static str,
    /// A hash of its name, its fields' names and its tag.
    label: u64,
    /// The containers in it, by their position in the JSON.
    parts: Vec<(usize, Self)>,
}

impl Outline {
    /// `None` for a scalar, and for a value that cannot be encoded either.
    pub(crate) fn of(value: &impl Serialize) -> Option<Self> {
        value.serialize(Outliner).ok().flatten()
    }

    pub(super) const fn label(&self) -> u64 {
        self.label
    }

    pub(super) fn part(&self, position: usize) -> Option<&Self> {
        Some(&self.parts[self.parts.binary_search_by_key(&position, |(at, _)| *at).ok()?].1)
    }

    /// K10: the name of a type that was written, and of the one that was `read` in its place.
    pub(crate) fn mistaken(&self, read: &Self) -> Option<(&'static str, &'static str)> {
        if self == read {
            return None;
        }
        let mut counts = BTreeMap::new();
        self.count(1, &mut counts);
        read.count(-1, &mut counts);
        let with = |sign: i64| Some(counts.iter().find(|(_, count)| count.signum() == sign)?.0.0);
        with(1).zip(with(-1))
    }

    fn count(&self, step: i64, counts: &mut BTreeMap<(&'static str, u64), i64>) {
        if !self.name.is_empty() {
            *counts.entry((self.name, self.label)).or_default() += step;
        }
        self.parts.iter().for_each(|(_, part)| part.count(step, counts));
    }

    /// The object that has a variant's name as its one key.
    fn variant(name: &'static str, content: Option<Self>) -> Self {
        Self { name, label: hash(name), parts: Vec::from_iter(content.map(|it| (0, it))) }
    }
}

struct Outliner;

type Outlined = Result<Option<Outline>, Error>;

/// A container whose parts are being visited.
struct Open {
    outline: Outline,
    length: usize,
    variant: Option<&'static str>,
}

impl Open {
    fn new(name: &'static str, variant: Option<&'static str>) -> Result<Self, Error> {
        Ok(Self { outline: Outline { name, label: hash(name), parts: Vec::new() }, length: 0, variant })
    }

    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        // Serde's derive hands over the tag of an enum as one of these two types, and never a user's field.
        let type_name = std::any::type_name::<T>();
        if type_name == "str" || type_name.ends_with("::AdjacentlyTaggedEnumVariant") {
            self.mark(&serde_json::to_string(value)?);
        }
        self.outline.parts.extend(value.serialize(Outliner)?.map(|part| (self.length, part)));
        self.length += 1;
        Ok(())
    }

    fn mark(&mut self, text: &str) {
        self.outline.label = hash((self.outline.label, text));
    }

    fn close(self) -> Outlined {
        Ok(Some(match self.variant {
            Some(name) => Outline::variant(name, Some(self.outline)),
            None => self.outline,
        }))
    }
}

macro_rules! scalars {
    ($($method:ident($($type:ty),*))*) => {
        $(fn $method(self, $(_: $type),*) -> Outlined { Ok(None) })*
    };
}

impl Serializer for Outliner {
    type Ok = Option<Outline>;
    type Error = Error;
    type SerializeSeq = Open;
    type SerializeTuple = Open;
    type SerializeTupleStruct = Open;
    type SerializeTupleVariant = Open;
    type SerializeMap = Open;
    type SerializeStruct = Open;
    type SerializeStructVariant = Open;

    scalars! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outlined {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Outlined {
        Ok(value.serialize(self)?.map(|inner| Outline { name, label: hash((name, inner.label)), ..inner }))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Outlined {
        Ok(Some(Outline::variant(variant, value.serialize(self)?)))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Open, Error> {
        Open::new("", None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Open, Error> {
        Open::new("", None)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Open, Error> {
        Open::new(name, None)
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Open, Error> {
        Open::new(variant, Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Open, Error> {
        Open::new("", None)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Open, Error> {
        Open::new(name, None)
    }

    fn serialize_struct_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Open, Error> {
        Open::new(variant, Some(variant))
    }
}

macro_rules! containers {
    ($($trait:ident { $($methods:tt)* })*) => {
        $(impl ser::$trait for Open {
            type Ok = Option<Outline>;
            type Error = Error;

            $($methods)*

            fn end(self) -> Outlined {
                self.close()
            }
        })*
    };
}

macro_rules! unnamed {
    ($method:ident) => {
        fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
            self.add(value)
        }
    };
}

macro_rules! named {
    () => {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), Error> {
            self.mark(key);
            self.add(value)
        }

        fn skip_field(&mut self, key: &'static str) -> Result<(), Error> {
            self.mark(key);
            Ok(())
        }
    };
}

containers! {
    SerializeSeq { unnamed!(serialize_element); }
    SerializeTuple { unnamed!(serialize_element); }
    SerializeTupleStruct { unnamed!(serialize_field); }
    SerializeTupleVariant { unnamed!(serialize_field); }
    SerializeStruct { named!(); }
    SerializeStructVariant { named!(); }
    SerializeMap {
        unnamed!(serialize_value);

        fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Result<(), Error> {
            Ok(())
        }
    }
}
