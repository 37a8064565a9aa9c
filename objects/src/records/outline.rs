//! Finds the Rust type of each record in a state. JSON does not show it: two variants may have the same fields.
//!
//! [`Outliner`] is a serde serializer that ignores scalars, and only notes the names of types, variants and fields. The
//! resulting [`Outline`] keeps unknown fields out of a record of another type. It also shows if a value would be read
//! back as something else.

use super::json::hash;
use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;
use std::collections::BTreeMap;

/// The name that an outline gives to `Some(NaN)` or `Some` of an infinity. JSON stores those as null, like `None`.
const NOT_FINITE: &str = "NaN or an infinity";

/// For each type of record: its name, and its surplus. The surplus is the number of such records that were written,
/// minus the number that were read back.
///
/// The key is a hash of the enum tags around the record, and the label of its type.
type Counts = BTreeMap<(u64, u64), (&'static str, i64)>;

/// Which type each record in a serde state has. See [`State::outline`](crate::State::outline).
#[derive(Debug, PartialEq, Eq)]
pub struct Outline {
    /// The name of the type or variant. Empty for a list or a map.
    name: &'static str,
    /// A hash of its name, its fields' names and its tag.
    label: u64,
    /// A hash that is the same for all variants of a tagged enum. `None` if the value has no tag.
    family: Option<u64>,
    /// The containers in it, by their position in the JSON.
    parts: Vec<(usize, Self)>,
    /// Whether it is NaN or an infinity, or a wrapper of one.
    is_not_finite: bool,
}

impl Outline {
    /// The outline of `value`. `None` for a scalar, and for a value that cannot be encoded.
    pub(crate) fn of<T: Serialize>(value: &T) -> Option<Self> {
        let mut outline = value.serialize(Outliner).ok().flatten()?;

        // Serde gives each struct variant of an untagged enum the enum's name. At the root, the value's own type is
        // known, so its discriminant can tell the variants apart.
        let type_name = std::any::type_name::<T>().split('<').next().and_then(|path| path.rsplit("::").next());
        if type_name == Some(outline.name) {
            outline.label = hash((outline.label, std::mem::discriminant(value)));
        }
        Some(outline)
    }

    fn empty(name: &'static str) -> Self {
        Self { name, label: hash(name), family: None, parts: Vec::new(), is_not_finite: false }
    }

    fn not_finite() -> Self {
        Self { is_not_finite: true, ..Self::empty(NOT_FINITE) }
    }

    /// Whether the part at `position` has NaN or an infinity at any depth.
    pub(crate) fn is_not_finite_at(&self, position: usize) -> bool {
        self.part(position).is_some_and(Self::has_not_finite)
    }

    fn has_not_finite(&self) -> bool {
        self.is_not_finite || self.parts.iter().any(|(_, part)| part.has_not_finite())
    }

    pub(super) const fn label(&self) -> u64 {
        self.label
    }

    pub(super) fn part(&self, position: usize) -> Option<&Self> {
        let index = self.parts.binary_search_by_key(&position, |(at, _)| *at).ok()?;
        let (_, part) = &self.parts[index];
        Some(part)
    }

    /// Describes what is lost if a value with this outline is stored, and comes back with the outline `read`.
    pub(crate) fn loss(&self, read: Option<&Self>) -> Option<String> {
        if Some(self) == read {
            return None;
        }

        let mut counts = Counts::new();
        self.count(0, 1, &mut counts);
        if let Some(read) = read {
            read.count(0, -1, &mut counts);
        }

        for (&(tags, _), &(written, surplus)) in &counts {
            if surplus <= 0 {
                continue;
            }
            if written == NOT_FINITE {
                return Some(format!("{NOT_FINITE} would be read back as None"));
            }
            // A record of this type has vanished. It was misread if one of another type has appeared under the same
            // tags.
            let appeared = counts.range((tags, 0)..=(tags, u64::MAX)).find(|(_, (_, surplus))| *surplus < 0);
            if let Some((_, (read, _))) = appeared {
                return Some(format!("a {written} would be read back as another variant, {read}; give its enum a tag"));
            }
        }
        None
    }

    /// Adds `step` to the count of each record in this outline.
    ///
    /// Serde never misreads a tagged variant. If a tag differs after reading, the type has changed it on purpose, and
    /// may have changed everything below it. So the variants of a tagged enum count as one type, and their parts are
    /// counted separately for each tag.
    fn count(&self, tags: u64, step: i64, counts: &mut Counts) {
        if !self.name.is_empty() {
            let (_, surplus) = counts.entry((tags, self.family.unwrap_or(self.label))).or_insert((self.name, 0));
            *surplus += step;
        }

        let tags = if self.family.is_some() { hash((tags, self.label)) } else { tags };
        for (_, part) in &self.parts {
            part.count(tags, step, counts);
        }
    }

    /// The outline of `{"Variant": content}`, which is how serde writes an enum by default.
    fn variant(name: &'static str, content: Option<Self>) -> Self {
        Self { family: Some(0), parts: Vec::from_iter(content.map(|it| (0, it))), ..Self::empty(name) }
    }
}

/// A serializer whose output is the outline of a value.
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
        // Serde's derive passes the tag of an enum as one of these two types, and never uses them for a user's field.
        // So such a value is a tag.
        let type_name = std::any::type_name::<T>();
        if type_name == "str" || type_name.ends_with("::AdjacentlyTaggedEnumVariant") {
            self.mark(&serde_json::to_string(value)?);
            self.outline.family = Some(hash(self.outline.name));
        }

        if let Some(part) = value.serialize(Outliner)? {
            self.outline.parts.push((self.length, part));
        }
        self.length += 1;
        Ok(())
    }

    /// Mixes the name of a field, or a tag, into the label.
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
        // Only `serialize_some` gives this outline its name. Outside an `Option`, decoding refuses the null anyway.
        Ok((!value.is_finite()).then(|| Outline { name: "", ..Outline::not_finite() }))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outlined {
        let name = |inner: Outline| if inner.label == hash(NOT_FINITE) { Outline::not_finite() } else { inner };
        Ok(value.serialize(self)?.map(name))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Outlined {
        let inner = value.serialize(self)?.unwrap_or_else(|| Outline::empty(""));
        let family = inner.family.map(|it| hash((name, it)));
        Ok(Some(Outline { name, label: hash((name, inner.label)), family, ..inner }))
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
