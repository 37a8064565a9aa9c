//! The service's own tables: how a kind declares them, and how their rows are computed.
//!
//! A turn *inserts* rows into a [`Table`]. The rows of a [`DerivedTable`] are a function of an object's state. This
//! crate only turns rows into text. `leasehold-objects-calls` checks their values against the columns, and stores them
//! in the turn's commit.

mod columns;
pub(crate) mod derivations;
pub(crate) mod row;

use crate::codec::Codec;
use crate::{Encoded, Error, MethodResult, State};
use columns::columns_of;
use leasehold_objects_calls::Declaration;
use row::RowsText;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::{TypeId, type_name};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// A struct with named fields that derives `Serialize` and `Deserialize`. Each field is a column, under the name that
/// serde gives it. No field may have `flatten`, `alias` or `skip_serializing_if`.
///
/// | A field that serde writes as | Fits a column for |
/// | --- | --- |
/// | `None`, a boolean or a number | the same; NaN and infinities are refused |
/// | a string, as for chrono's times, UUIDs, decimals and plain enums | text, or the type that the text stands for |
/// | [`Bytes`](crate::Bytes), or serde's own bytes | bytes; a `Vec<u8>` is a list of numbers instead |
/// | a list | an array, or JSON |
/// | a struct or a map | JSON |
///
/// Use a `BTreeSet` for a set. The order of a `HashSet` changes, so its row would be written again by each commit.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the row of a table",
    note = "add `#[derive(serde::Serialize, serde::Deserialize)]` to it"
)]
pub trait Row: Serialize + DeserializeOwned + 'static {}

#[diagnostic::do_not_recommend]
impl<R: Serialize + DeserializeOwned + 'static> Row for R {}

/// What the function of a [`DerivedTable`] returns: an `Option` or a `Vec` of rows, or a [`MethodResult`] of either.
#[diagnostic::on_unimplemented(
    message = "the function of a table cannot return `{Self}`",
    note = "return `Option<ROW>` or `Vec<ROW>`, or a `MethodResult` of either"
)]
pub trait Rows {
    /// The type of each row.
    type Row: Row;

    /// The rows as a list.
    ///
    /// # Errors
    /// The function's own error.
    fn into_rows(self) -> MethodResult<Vec<Self::Row>>;
}

impl<R: Row> Rows for Option<R> {
    type Row = R;

    fn into_rows(self) -> MethodResult<Vec<R>> {
        Ok(Vec::from_iter(self))
    }
}

impl<R: Row> Rows for Vec<R> {
    type Row = R;

    fn into_rows(self) -> MethodResult<Self> {
        Ok(self)
    }
}

impl<L: Rows> Rows for MethodResult<L> {
    type Row = L::Row;

    fn into_rows(self) -> MethodResult<Vec<L::Row>> {
        self?.into_rows()
    }
}

/// One of your own tables, into which turns [insert](crate::Effects::insert) rows of the type `R`. Make it a constant.
///
/// A column refuses a `time` with an offset, an unknown label of an enum, and more digits than a `timestamptz` keeps.
/// It also refuses bytes or NUL in JSON, and inner arrays of different lengths. Triggers run with the role's own search
/// path.
///
/// ```
/// use leasehold_objects::{Effects, MethodResult, Table, object};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Work {
///     issue: String,
///     minutes: u32,
/// }
///
/// const WORKLOG: Table<Work> = Table::new("public.worklog");
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Issue {
///     minutes: u32,
/// }
///
/// #[object(inserts = [WORKLOG])]
/// impl Issue {
///     #[method]
///     fn log_work(&mut self, turn: &mut Effects<Self>, minutes: u32) -> MethodResult {
///         self.minutes += minutes;
///         Ok(turn.insert(WORKLOG, &Work { issue: turn.key().to_string(), minutes })?)
///     }
/// }
/// ```
pub struct Table<R> {
    name: &'static str,
    row: PhantomData<fn(R)>,
}

impl<R> Table<R> {
    /// A `name` without a schema is in `public`. SQLite ignores the schema.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, row: PhantomData }
    }

    /// Its name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl<R> Clone for Table<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Table<R> {}

impl<R> fmt::Debug for Table<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.name)
    }
}

/// Decodes the state of the object with a key, and gives the text of its rows.
type Derive = dyn Fn(&Codec, &str, &Encoded) -> MethodResult<RowsText> + Send + Sync;

/// One of your own tables, whose rows follow the states of one kind. In the `impl` of an [`object`](crate::object), the
/// attribute `#[table]` declares one.
///
/// ```
/// use leasehold_objects::{DerivedTable, Kind, KindOptions};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Person {
///     email: Option<String>,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Member {
///     email: String,
/// }
///
/// fn member(_key: &str, person: &Person) -> Option<Member> {
///     Some(Member { email: person.email.as_ref()?.to_lowercase() })
/// }
///
/// const PEOPLE: Kind<Person> = Kind::new("person")
///     .options(|| KindOptions::default().derives(DerivedTable::new("public.members", "person", member)));
/// ```
#[derive(Clone)]
#[must_use]
pub struct DerivedTable {
    shape: Shape,
    key: &'static str,
    version: u32,
    state: TypeId,
    derive: Arc<Derive>,
}

impl DerivedTable {
    /// After each commit that stores a state, the object's rows in the table `name` are those that `function` gives for
    /// its key and that state. The column `key` holds the object's key, and need not be a field of the row.
    ///
    /// The function must be pure, because it also runs outside turns, to fill and to check the table. If it fails or
    /// panics in a turn, that turn stores nothing.
    pub fn new<T: State, L: Rows>(
        name: &'static str,
        key: &'static str,
        function: impl Fn(&str, &T) -> L + Send + Sync + 'static,
    ) -> Self {
        // The function gets a decoded copy, so that a turn gives it the same value as a later fill does.
        let derive = move |codec: &Codec, key: &str, stored: &Encoded| {
            let undecodable = |why| Error::InvalidState(format!("table {name}: the state cannot be decoded: {why}"));
            let state = codec.decode(stored).map_err(undecodable)?;

            let mut text = RowsText::default();
            for row in function(key, &state).into_rows()? {
                text.push(&row::encode(name, &row)?);
            }
            Ok(text)
        };
        Self { shape: Shape::of::<L::Row>(name), key, version: 1, state: TypeId::of::<T>(), derive: Arc::new(derive) }
    }

    /// Raise the version when the function gives other rows for the same state. The table is then filled again.
    /// Default: 1.
    pub fn version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.shape.name
    }

    /// The rows of the object `key`, whose state is `stored`.
    pub(crate) fn rows(&self, codec: &Codec, key: &str, stored: &Encoded) -> MethodResult<RowsText> {
        (self.derive)(codec, key, stored)
    }
}

impl fmt::Debug for DerivedTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = f.debug_struct("DerivedTable");
        table.field("name", &self.name()).field("key", &self.key).field("version", &self.version);
        table.finish_non_exhaustive()
    }
}

/// The name of a table, with the type of its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Shape {
    name: &'static str,
    row: TypeId,
    row_name: &'static str,
    /// `None` if the type is no plain struct.
    columns: Option<&'static [&'static str]>,
}

impl Shape {
    fn of<R: Row>(name: &'static str) -> Self {
        Self { name, row: TypeId::of::<R>(), row_name: type_name::<R>(), columns: columns_of::<R>() }
    }

    fn declaration(&self) -> Result<Declaration, Error> {
        let Self { name, row_name, .. } = *self;
        let Some(columns) = self.columns else {
            let advice = "a row must be a struct with named fields, and without `flatten`";
            return Err(Error::InvalidField(format!("table {name}: {row_name} has no columns; {advice}")));
        };

        let columns = columns.iter().map(|it| (*it).to_owned()).collect();
        Ok(Declaration { name: name.into(), columns, key: None, version: 0 })
    }
}

/// The tables of one kind.
#[derive(Clone, Default)]
pub(crate) struct Tables {
    inserted: Vec<Shape>,
    pub derived: Vec<DerivedTable>,
}

impl Tables {
    pub const fn is_empty(&self) -> bool {
        self.inserted.is_empty() && self.derived.is_empty()
    }

    pub fn allow_inserts<R: Row>(&mut self, table: Table<R>) {
        self.inserted.push(Shape::of::<R>(table.name));
    }

    pub fn check_insert<R: Row>(&self, kind: &str, table: Table<R>) -> Result<(), Error> {
        let name = table.name;
        let why = match self.inserted.iter().find(|it| it.name == name) {
            Some(listed) if listed.row == TypeId::of::<R>() => return Ok(()),
            Some(listed) => format!("lists {name} with another type of row, {}", listed.row_name),
            None => format!("does not list {name}; add it to `inserts` in its `#[object]` or its `KindOptions`"),
        };
        Err(Error::InvalidField(format!("table: the kind {kind} {why}")))
    }

    /// Fails if `later`, the tables of a further declaration of `kind`, has one that these lack.
    pub fn check_covers(&self, kind: &str, later: &Self) -> Result<(), Error> {
        let Some(Shape { name, .. }) = later.shapes().find(|shape| !self.shapes().any(|it| it == *shape)) else {
            return Ok(());
        };
        Err(Error::InvalidField(format!(
            "table {name}: the kind {kind} is in use already without it; give the kind its tables where it is first used"
        )))
    }

    /// Describes the tables of `kind`, whose state is `T`.
    pub fn declarations<T: State>(&self, kind: &str) -> Result<Vec<Declaration>, Error> {
        let mut declarations = Result::<Vec<_>, _>::from_iter(self.inserted.iter().map(Shape::declaration))?;
        for table in &self.derived {
            if table.state != TypeId::of::<T>() {
                let why = format!("its function must take the state of {kind}, {}", type_name::<T>());
                return Err(Error::InvalidField(format!("table {}: {why}", table.name())));
            }
            let key = Some(table.key.to_owned());
            declarations.push(Declaration { key, version: table.version, ..table.shape.declaration()? });
        }
        Ok(declarations)
    }

    fn shapes(&self) -> impl Iterator<Item = &Shape> {
        self.inserted.iter().chain(self.derived.iter().map(|it| &it.shape))
    }
}
