//! The schema versions of the SQL stores' tables.

#[cfg(feature = "sqlite")]
use {
    super::Error,
    crate::migrations::newest_known,
    sqlx::migrate::{MigrateError, Migrator},
};

/// The schema version of a cluster store that has held a quota. No migration sets it. Instead, the write of the first
/// quota records it, so that older managers can use the store until then. The next migration is number 3.
pub(super) const WITH_QUOTAS: i64 = 2;

/// Refuses a store that a newer build wrote: `newest` is the version of its tables.
#[cfg(feature = "sqlite")]
pub(super) fn refuse_newer(place: &str, newest: i64, migrations: &Migrator) -> Result<(), Error> {
    let known = newest_known(migrations).max(WITH_QUOTAS);
    if newest > known {
        return Err(Error::Incompatible(format!(
            "{place} has schema version {newest}, this build knows up to {known}: use a newer build"
        )));
    }
    Ok(())
}

/// Converts the error of a migration. `unwritten` converts the error of a single statement.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the type is open: whatever is added, the schema is not known to be right"
)]
#[cfg(feature = "sqlite")]
pub(super) fn migration(place: &str, error: &MigrateError, unwritten: fn(&str, &sqlx::Error) -> Error) -> Error {
    match error {
        MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => unwritten(place, error),
        MigrateError::VersionMismatch(version) => {
            Error::Incompatible(format!("{place}: schema version {version} is not the one that this build knows"))
        }
        MigrateError::Dirty(version) => Error::Corrupt {
            place: format!("{place}, table _sqlx_migrations, version {version}"),
            what: "the migration was not completed".into(),
        },
        other => Error::Incompatible(format!("{place}: {other}")),
    }
}
