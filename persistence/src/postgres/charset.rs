//! Databases whose encoding lacks characters, such as LATIN1.
//!
//! Such a database refuses a statement with a character that it lacks, and keys, states and errors can have any. So we
//! create no tables in one. One that has our tables already stays in use. There, a caller learns that its data was
//! refused. But no caller waits for the record of a failure, so that record is written in ASCII.

use super::session::is_true;
use super::{Error, Server};
use sqlx::postgres::PgConnection;
use sqlx::{Row, raw_sql};
use std::fmt::Write;

/// SQL for whether the database takes every character. `SQL_ASCII` stores the bytes that it is given.
const TAKES_ALL: &str = "getdatabaseencoding() IN ('UTF8', 'SQL_ASCII')";

/// Which characters a database is sure to store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Charset {
    Unicode,
    Ascii,
}

impl Charset {
    /// The charset of the session's database.
    pub async fn of(server: &Server, connection: &mut PgConnection) -> Result<Self, Error> {
        let takes_all =
            server.bounded(is_true(connection, TAKES_ALL)).await.map_err(|failed| server.refused(&failed))?;
        Ok(if takes_all { Self::Unicode } else { Self::Ascii })
    }

    /// Makes a text for people storable, by writing other characters as `<U+20AC>`. JSON stays valid, also as `jsonb`.
    pub fn description(self, text: String) -> String {
        self.escape(text, |escaped, character| write!(escaped, "<U+{:04X}>", u32::from(character)))
    }

    /// Makes JSON storable as `json`, without changing its value.
    pub fn json(self, text: String) -> String {
        self.escape(text, |escaped, character| {
            character.encode_utf16(&mut [0; 2]).iter().try_for_each(|unit| write!(escaped, "\\u{unit:04x}"))
        })
    }

    fn escape(self, text: String, write: impl Fn(&mut String, char) -> std::fmt::Result) -> String {
        if self == Self::Unicode {
            return text;
        }

        let mut escaped = String::with_capacity(text.len());
        for character in text.chars() {
            if character.is_ascii() {
                escaped.push(character);
            } else {
                write(&mut escaped, character).expect("writing to a String cannot fail");
            }
        }
        escaped
    }
}

/// Refuses a database that lacks characters, unless one of our schemas has the table `versions` already.
pub(super) async fn check_before_creating(
    server: &Server,
    connection: &mut PgConnection,
    versions: &str,
) -> Result<(), Error> {
    let ask = format!(
        "SELECT getdatabaseencoding()::text WHERE NOT {TAKES_ALL} AND NOT EXISTS (SELECT FROM pg_tables \
         WHERE schemaname IN ('leasehold', 'leasehold_objects', 'leasehold_oplogs') AND tablename = '{versions}')"
    );
    let read = async {
        let rows = raw_sql(sqlx::AssertSqlSafe(ask)).fetch_all(connection).await?;
        rows.first().map(|row| row.try_get::<String, _>(0)).transpose()
    };

    let Some(encoding) = server.bounded(read).await.map_err(|failed| server.refused(&failed))? else { return Ok(()) };
    Err(Error::Misconfigured(format!(
        "{}: the database has the encoding {encoding}, which cannot store every key, state and error; name one that was \
         made with CREATE DATABASE name ENCODING 'UTF8' LOCALE 'C' TEMPLATE template0",
        server.place
    )))
}
