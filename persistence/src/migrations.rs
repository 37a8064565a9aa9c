//! Migrations of the stores in SQL databases.

use sqlx::SqlStr;
use sqlx::migrate::{Migration, MigrationType, Migrator};

/// Builds a migrator from a store's migrations, each given as version, description and SQL.
///
/// Stores keep a checksum of the SQL, so never edit a released migration. `sqlx::migrate!` would do the same job, but
/// using that macro makes the build compile sqlx, tokio, rustls and SQLite a second time.
pub(crate) fn migrator(migrations: &[(i64, &'static str, &'static str)]) -> Migrator {
    let migrations = migrations.iter().map(|&(version, description, sql)| {
        Migration::new(version, description.into(), MigrationType::Simple, SqlStr::from_static(sql), false)
    });
    Migrator::with_migrations(migrations.collect())
}

/// The newest version that this build knows.
#[cfg(feature = "sqlite")]
pub(crate) fn newest_known(migrations: &Migrator) -> i64 {
    migrations.iter().map(|migration| migration.version).max().unwrap_or(0)
}
