//! Runs a user's own SQL script on the database of objects, for development.

use super::{Error, Location};
use std::time::Duration;

/// Runs `script` on the store at `url`, for at most `within`. The store's own tables are made first.
///
/// # Errors
/// [`Error::Invalid`] if the database refuses a statement. PostgreSQL has then undone all that the script has not
/// committed itself, and SQLite has kept the earlier statements.
pub async fn run_ddl(url: &str, script: &str, within: Duration) -> Result<(), Error> {
    // A build may lack both backends.
    let _ = (script, within);
    match Location::of(url)? {
        #[cfg(feature = "postgres")]
        Location::Postgres => super::postgres::ddl::run(url, script, within).await,
        #[cfg(feature = "sqlite")]
        Location::Sqlite(path) => super::sqlite::ddl::run(&path, script, within).await,
    }
}
