//! Runs the store's statements in one partition.
//!
//! Citus cannot plan a statement that writes several tables. So each statement travels as an argument of the SQL
//! function `run` (distribute/run.sql), in a query that Citus routes to the partition's node. There the statement is
//! prepared once, on that partition's own tables. To make this possible, the names of its tables are *marked* as
//! `@name@`.

use super::Statement;
use crate::objects::Error;
use crate::postgres::Server;
use crate::postgres::session::is_true;
use leasehold_model::poison::abort_or_recover;
use sqlx::postgres::{PgConnection, PgRow, PgTypeInfo};
use sqlx::{Arguments, AssertSqlSafe, Execute, FromRow, Postgres, Type, query_as, query_as_with};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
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

/// How a database is divided into partitions.
#[derive(Clone, Copy, Default)]
pub(super) struct Layout {
    pub partitions: u32,
    /// Whether the conversion has finished.
    pub is_complete: bool,
    pub is_on_citus: bool,
}

impl Layout {
    /// Reads the layout, which is `None` unless a conversion has begun.
    pub async fn read(connection: &mut PgConnection) -> sqlx::Result<Option<Self>> {
        const EXISTS: &str =
            "EXISTS (SELECT FROM pg_tables WHERE (schemaname, tablename) = ('leasehold_objects', 'layout'))";
        const READ: &str = "SELECT partitions, is_complete, EXISTS (SELECT FROM pg_class, pg_extension \
                 WHERE (relnamespace, relname, relkind, extname) = (to_regnamespace('leasehold_partitions'), 'objects', 'r', 'citus') \
             ) FROM leasehold_objects.layout";

        if !is_true(connection, EXISTS).await? {
            return Ok(None);
        }
        let (partitions, is_complete, is_on_citus): (i32, _, _) = query_as(READ).fetch_one(connection).await?;
        Ok(Some(Self { partitions: partitions.unsigned_abs(), is_complete, is_on_citus }))
    }

    /// Reads the layout, and fails during a conversion. A database that is not divided has 0 partitions.
    pub async fn usable(server: &Server, connection: &mut PgConnection) -> Result<Self, Error> {
        match server.bounded(Self::read(connection)).await.map_err(|failed| server.refused(&failed))? {
            Some(Self { is_complete: false, .. }) => Err(Error::Invalid(format!(
                "{} is being divided into partitions; let `shard-manager objects distribute` finish, or run it again",
                server.place
            ))),
            layout => Ok(layout.unwrap_or_default()),
        }
    }
}

/// Whether a statement that fails with this SQLSTATE at the coordinator may still have been committed at the node.
pub(super) fn may_follow_commit(code: &str) -> bool {
    // These errors come from running the statement itself, so the node has rolled it back.
    const OF_THE_STATEMENT: [&str; 9] = ["22", "23", "40", "42", "54", "55", "P0", "XX001", "XX002"];
    !OF_THE_STATEMENT.iter().any(|class| code.starts_with(class))
}

/// A row of an answer. A call of the function `run` must declare the types of its columns.
pub(super) trait Columns: for<'r> FromRow<'r, PgRow> + Send + Unpin {
    fn types() -> Vec<PgTypeInfo>;
}

/// `()` stands for the row of `RETURNING 1`.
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

/// Sends statements to one partition.
pub(super) struct Route {
    partition: u32,
    pub is_on_citus: bool,
    /// The wrapped form of each statement, by the hash of its plain text. The texts are fixed, so this map stays small.
    wrapped: Mutex<HashMap<u64, Arc<str>>>,
}

impl Route {
    pub fn new(partition: u32, is_on_citus: bool) -> Self {
        Self { partition, is_on_citus, wrapped: Mutex::default() }
    }

    /// Makes `statement` run in this partition, with the same arguments.
    pub fn wrap<'a, T: Columns>(&self, mut statement: Statement<'a, T>) -> Result<Statement<'a, T>, Error> {
        let arguments = statement.take_arguments().map_err(|why| Error::Invalid(why.to_string()))?.unwrap_or_default();
        let sql = self.sql(statement.sql().as_str(), arguments.len(), T::types);
        Ok(query_as_with(AssertSqlSafe(sql), arguments))
    }

    fn sql(&self, plain: &str, parameters: usize, types: fn() -> Vec<PgTypeInfo>) -> Arc<str> {
        let hash = xxh3_64(plain.as_bytes());
        let wrap = || match mark_tables(plain) {
            Some(marked) => Arc::from(self.locks(&marked) + &self.at_node(&marked, parameters, &types())),
            None => plain.into(),
        };
        let mut wrapped = self.wrapped.lock().unwrap_or_else(abort_or_recover);
        Arc::clone(wrapped.entry(hash).or_insert_with(wrap))
    }

    /// A query that runs `marked` at the partition's node.
    pub fn at_node(&self, marked: &str, parameters: usize, types: &[PgTypeInfo]) -> String {
        let arguments = Vec::from_iter((1..=parameters).map(|number| format!("${number}::text"))).join(", ");
        let columns = Vec::from_iter(types.iter().enumerate().map(|(at, it)| format!("c{at} {it}"))).join(", ");
        let hash = xxh3_64(marked.as_bytes());
        let partition = self.partition;
        format!(
            "SELECT r.* FROM leasehold_partitions.partitions p, leasehold_partitions.run(p.partition, 's{hash:x}', \
             $sql${marked}$sql$, ARRAY[{arguments}]) r ({columns}) WHERE p.partition = {partition}"
        )
    }

    /// Builds a `WITH` clause that makes Citus lock each table that `marked` writes. For each such table, the clause
    /// has a `DELETE` that matches no row. Without Citus, the result is empty.
    ///
    /// Citus cannot see the writes inside `run`, but with this clause it treats the query as an ordinary write. The
    /// coordinator then locks the tables and the Citus shard before it chooses the node, and holds the locks until the
    /// node has committed. So no write is lost when Citus moves the partition.
    fn locks(&self, marked: &str) -> String {
        let is_written = |table: &&str| {
            ["INTO", "UPDATE", "DELETE FROM"].iter().any(|it| marked.contains(&format!("{it} @{table}@")))
        };

        // No row has this ctid. With a plain `false`, Citus would lock no shard.
        let lock = |table| {
            format!(
                "leasehold_lock_{table} AS (DELETE FROM leasehold_partitions.{table} WHERE partition = {} AND ctid = '(0,0)')",
                self.partition
            )
        };

        let locks = Vec::from_iter(TABLES.into_iter().filter(is_written).map(lock)).join(", ");
        if self.is_on_citus && !locks.is_empty() { format!("WITH {locks} ") } else { String::new() }
    }
}

/// Writes each of [`TABLES`] as `@name@`, and adds the partition to each unique key. Returns `None` if `sql` names none
/// of those tables.
fn mark_tables(sql: &str) -> Option<String> {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '_';
    let mut marked = String::new();
    let mut expects_table = false;
    for piece in sql.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if expects_table && TABLES.contains(&word) {
            marked.extend(["@", word, "@", &piece[word.len()..]]);
        } else {
            marked += piece;
        }
        expects_table = ["FROM", "INTO", "UPDATE", "JOIN"].contains(&word);
    }

    if marked == sql {
        return None;
    }
    Some(marked.replace("ON CONFLICT (", "ON CONFLICT (partition, "))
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

    #[test]
    fn d7_on_citus_a_statement_locks_each_table_that_it_writes() {
        let locked = |is_on_citus, plain| {
            let sql = Route::new(3, is_on_citus).sql(plain, 1, <()>::types);
            Vec::from_iter(
                TABLES.into_iter().filter(|it| sql.contains(&format!("DELETE FROM leasehold_partitions.{it} "))),
            )
        };
        let write =
            "WITH a AS (UPDATE shards SET b = 1), c AS (DELETE FROM lives) INSERT INTO inbox SELECT FROM objects";
        assert_eq!(locked(true, write), ["shards", "lives", "inbox"]);
        assert!(locked(true, "SELECT FROM objects").is_empty());
        assert!(locked(false, write).is_empty());
    }
}
