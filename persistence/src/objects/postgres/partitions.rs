//! Runs the store's statements in one partition.
//!
//! Citus cannot plan a statement that writes several tables. So each statement travels as an argument of the function `run`,
//! in a query that Citus routes to the partition's node. There it is prepared once, on that partition's own tables.

use super::Statement;
use crate::objects::Error;
use crate::postgres::Server;
use sqlx::postgres::{PgConnection, PgRow, PgTypeInfo};
use sqlx::{Arguments, AssertSqlSafe, Execute, FromRow, Postgres, Type, query, query_as, query_as_with};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use xxhash_rust::xxh3::xxh3_64;

/// The schema version of a database with partitions, which earlier builds refuse.
pub(super) const VERSION: i64 = 2;

/// The tables that each partition has, in the schema `leasehold_partitions`.
pub(super) const TABLES: [&str; 11] = [
    "shards",
    "objects",
    "results",
    "lives",
    "ended_lives",
    "stored_entries",
    "messages",
    "outcomes",
    "begun_work",
    "crash_marks",
    "inbox",
];

/// How a database is divided.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub partitions: u32,
    pub is_complete: bool,
}

impl Layout {
    /// `None` unless a conversion has begun.
    pub async fn read(connection: &mut PgConnection) -> sqlx::Result<Option<Self>> {
        const EXISTS: &str = "SELECT FROM pg_tables WHERE (schemaname, tablename) = ('leasehold_objects', 'layout')";
        if query(EXISTS).fetch_all(&mut *connection).await?.is_empty() {
            return Ok(None);
        }
        let (partitions, is_complete): (i32, bool) =
            query_as("SELECT partitions, is_complete FROM leasehold_objects.layout").fetch_one(connection).await?;
        Ok(Some(Self { partitions: partitions.unsigned_abs(), is_complete }))
    }

    /// How many partitions there are, or 0. Fails during a conversion.
    pub async fn usable_partitions(server: &Server, connection: &mut PgConnection) -> Result<u32, Error> {
        match server.bounded(Self::read(connection)).await.map_err(|failed| server.refused(&failed))? {
            Some(Self { is_complete: false, .. }) => Err(Error::Invalid(format!(
                "{} is being divided into partitions; let `shard-manager objects distribute` finish, or run it again",
                server.place
            ))),
            layout => Ok(layout.map_or(0, |it| it.partitions)),
        }
    }
}

/// Whether the coordinator may report this SQLSTATE of a statement that the node has committed.
pub(super) fn may_follow_commit(code: &str) -> bool {
    const OF_THE_STATEMENT: [&str; 9] = ["22", "23", "40", "42", "54", "55", "P0", "XX001", "XX002"];
    !OF_THE_STATEMENT.iter().any(|class| code.starts_with(class))
}

/// A row of an answer.
pub(super) trait Columns: for<'r> FromRow<'r, PgRow> + Send + Unpin {
    fn types() -> Vec<PgTypeInfo>;
}

/// That of `RETURNING 1`.
impl Columns for () {
    fn types() -> Vec<PgTypeInfo> {
        <(i32,)>::types()
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Type<Postgres>, $($rest: Type<Postgres>),*> Columns for ($first, $($rest),*)
        where
            Self: for<'r> FromRow<'r, PgRow> + Send + Unpin,
        {
            fn types() -> Vec<PgTypeInfo> {
                vec![$first::type_info(), $($rest::type_info()),*]
            }
        }
        tuples!($($rest)*);
    };
}
tuples!(A B C D E F G H I J K L M N O P);

/// The way to one partition.
pub(super) struct Route {
    partition: u32,
    /// By the hash of the plain statement. Those are fixed texts.
    wrapped: Mutex<HashMap<u64, Arc<str>>>,
}

impl Route {
    pub fn new(partition: u32) -> Self {
        Self { partition, wrapped: Mutex::default() }
    }

    pub fn wrap<'a, T: Columns>(&self, mut statement: Statement<'a, T>) -> Result<Statement<'a, T>, Error> {
        let arguments = statement.take_arguments().map_err(|why| Error::Invalid(why.to_string()))?.unwrap_or_default();
        let sql = self.sql(statement.sql().as_str(), arguments.len(), T::types);
        Ok(query_as_with(AssertSqlSafe(sql), arguments))
    }

    fn sql(&self, plain: &str, parameters: usize, types: fn() -> Vec<PgTypeInfo>) -> Arc<str> {
        let hash = xxh3_64(plain.as_bytes());
        let wrap = || {
            let Some(marked) = mark_tables(plain) else { return plain.into() };
            let arguments = Vec::from_iter((1..=parameters).map(|number| format!("${number}::text"))).join(", ");
            let columns = Vec::from_iter(types().iter().enumerate().map(|(at, it)| format!("c{at} {it}"))).join(", ");
            Arc::from(format!(
                "SELECT r.* FROM leasehold_partitions.partitions p, leasehold_partitions.run(p.partition, 's{hash:x}', \
                 $sql${marked}$sql$, ARRAY[{arguments}]) r ({columns}) WHERE p.partition = {}",
                self.partition
            ))
        };
        Arc::clone(self.wrapped.lock().unwrap_or_else(PoisonError::into_inner).entry(hash).or_insert_with(wrap))
    }
}

/// Writes each of [`TABLES`] as `@name@`, and adds the partition to each unique key. `None` if it names no such table.
fn mark_tables(sql: &str) -> Option<String> {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '_';
    let (mut marked, mut expects_table) = (String::new(), false);
    for piece in sql.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        match expects_table && TABLES.contains(&word) {
            true => marked.extend(["@", word, "@", &piece[word.len()..]]),
            false => marked += piece,
        }
        expects_table = ["FROM", "INTO", "UPDATE", "JOIN"].contains(&word);
    }
    (marked != sql).then(|| marked.replace("ON CONFLICT (", "ON CONFLICT (partition, "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tables_of_a_partition_are_marked() {
        let marked = mark_tables("INSERT INTO lives SELECT lives FROM lives_of, (SELECT FROM shards) ON CONFLICT (a)");
        let expected =
            "INSERT INTO @lives@ SELECT lives FROM lives_of, (SELECT FROM @shards@) ON CONFLICT (partition, a)";
        assert_eq!(marked.as_deref(), Some(expected));
        assert_eq!(mark_tables("INSERT INTO secrets VALUES (1) ON CONFLICT (a)"), None);
    }
}
