//! The types of a state's records, which JSON does not show: two variants may have the same fields.

use super::json::hash;
use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;
use std::collections::BTreeMap;

/// The name of an `Option` that holds a number which JSON lacks.
const NOT_FINITE: &str = "NaN or an infinity";

/// How many more records of each type were written than read, by the tags around them and the type.
type Counts = BTreeMap<(u64, u64), (&'static str, i64)>;

/// Which type each record in a serde state has. See [`State::outline`](crate::State::outline).
#[derive(Debug, PartialEq, Eq)]
pub struct Outline {
    /// Empty for a list or a map.
    name: &'static str,
    /// A hash of its name, its fields' names and its tag.
    label: u64,
    /// What the variants of a tagged enum have in common. `None` without a tag.
    family: Option<u64>,
    /// The containers in it, by their position in the JSON.
    parts: Vec<(usize, Self)>,
}

impl Outline {
    /// `None` for a scalar, and for a value that cannot be encoded either.
    pub(crate) fn of<T: Serialize>(value: &T) -> Option<Self> {
        let mut outline = value.serialize(Outliner).ok().flatten()?;
        // Serde gives each struct variant of an untagged enum the enum's name. Only here can they be told apart.
        if std::any::type_name::<T>().split('<').next().and_then(|path| path.rsplit("::").next()) == Some(outline.name)
        {
            outline.label = hash((outline.label, std::mem::discriminant(value)));
        }
        Some(outline)
    }

    fn empty(name: &'static str) -> Self {
        Self { name, label: hash(name), family: None, parts: Vec::new() }
    }

    pub(super) const fn label(&self) -> u64 {
        self.label
    }

    pub(super) fn part(&self, position: usize) -> Option<&Self> {
        Some(&self.parts[self.parts.binary_search_by_key(&position, |(at, _)| *at).ok()?].1)
    }

    /// What is lost if this is written, and comes back as `read`.
    pub(crate) fn loss(&self, read: Option<&Self>) -> Option<String> {
        if Some(self) == read {
            return None;
        }
        let mut counts = Counts::new();
        self.count(0, 1, &mut counts);
        read.inspect(|read| read.count(0, -1, &mut counts));
        counts.iter().filter(|(_, (_, count))| *count > 0).find_map(|(&(tags, _), &(meant, _))| {
            if meant == NOT_FINITE {
                return Some(format!("{NOT_FINITE} would be read back as None"));
            }
            let (_, (read, _)) = counts.range((tags, 0)..=(tags, u64::MAX)).find(|(_, (_, count))| *count < 0)?;
            Some(format!("a {meant} would be read back as another variant, {read}; give its enum a tag"))
        })
    }

    /// A tag is never misread. If it has changed, the type has normalised itself, and so may have changed all below it.
    fn count(&self, tags: u64, step: i64, counts: &mut Counts) {
        if !self.name.is_empty() {
            counts.entry((tags, self.family.unwrap_or(self.label))).or_insert((self.name, 0)).1 += step;
        }
        let tags = if self.family.is_some() { hash((tags, self.label)) } else { tags };
        self.parts.iter().for_each(|(_, part)| part.count(tags, step, counts));
    }

    /// The object that has a variant's name as its one key.
    fn variant(name: &'static str, content: Option<Self>) -> Self {
        Self { family: Some(0), parts: Vec::from_iter(content.map(|it| (0, it))), ..Self::empty(name) }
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
        Ok(Self { outline: Outline::empty(name), length: 0, variant })
    }

    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        // Serde's derive hands over the tag of an enum as one of these two types, and never a user's field.
        let type_name = std::any::type_name::<T>();
        if type_name == "str" || type_name.ends_with("::AdjacentlyTaggedEnumVariant") {
            self.mark(&serde_json::to_string(value)?);
            self.outline.family = Some(hash(self.outline.name));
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
        serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    fn serialize_f32(self, value: f32) -> Outlined {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Outlined {
        Ok((!value.is_finite()).then(|| Outline { name: "", ..Outline::empty(NOT_FINITE) }))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outlined {
        let name = |inner: Outline| if inner.label == hash(NOT_FINITE) { Outline::empty(NOT_FINITE) } else { inner };
        Ok(value.serialize(self)?.map(name))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Outlined {
        let Outline { label, family, parts, .. } = value.serialize(self)?.unwrap_or_else(|| Outline::empty(""));
        Ok(Some(Outline { name, label: hash((name, label)), family: family.map(|it| hash((name, it))), parts }))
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
