//! Migrations of the stores in SQL databases.

use sqlx::SqlStr;
use sqlx::migrate::{Migration, MigrationType, Migrator};

/// A store's migrations, each as version, description and SQL. Stores keep a checksum of the SQL: never edit a released one.
///
/// `sqlx::migrate!` does the same, but compiles sqlx, tokio, rustls and SQLite a second time.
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
