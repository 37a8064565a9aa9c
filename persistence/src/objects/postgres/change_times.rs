//! The column `changed_at` of objects in PostgreSQL.
//!
//! No schema version covers it, because 0.1.7 would refuse a newer version. A login that does not own the table cannot
//! add it, and must still serve. So a commit names the column only once this process has seen it.

use super::PostgresObjectStore;
use crate::objects::Error;
use sqlx::query_as;
use std::sync::atomic::Ordering;

/// Adds the column. In a database with partitions, `leasehold_objects.objects` is a view, which must show it too.
///
/// The statement first looks for the column, because even `ADD COLUMN IF NOT EXISTS` would wait for a running dump.
pub(super) const ADD_COLUMN: &str = "DO $add$ BEGIN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'leasehold_objects.objects'::regclass AND attname = 'changed_at') THEN
        RETURN;
    ELSIF to_regclass('leasehold_objects.layout') IS NULL THEN
        ALTER TABLE leasehold_objects.objects ADD COLUMN IF NOT EXISTS changed_at TIMESTAMPTZ;
    ELSE
        ALTER TABLE leasehold_partitions.objects ADD COLUMN IF NOT EXISTS changed_at TIMESTAMPTZ;
        CREATE OR REPLACE VIEW leasehold_objects.objects AS SELECT * FROM leasehold_partitions.objects;
    END IF;
END $add$;";

impl PostgresObjectStore {
    /// See [`ObjectStore::record_change_times`](crate::objects::ObjectStore::record_change_times).
    pub(super) async fn add_change_times(&self) -> Result<(), Error> {
        // Returns whether the column exists, and whether this login owns the table.
        const ASK: &str = "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'changed_at'), \
            pg_has_role(relowner, 'USAGE') FROM pg_class c WHERE oid = to_regclass('leasehold_objects.objects')";
        if self.has_change_times.load(Ordering::Acquire) {
            return Ok(());
        }

        let ask = async || Ok::<_, Error>(self.run::<(bool, bool)>(&self.readers, query_as(ASK)).await?.pop());
        let mut found = ask().await?;
        if found == Some((false, true)) {
            self.try_to_alter(ADD_COLUMN, self.lock_waits.limit()).await?;
            found = ask().await?;
        }

        match found {
            Some((true, _)) => self.has_change_times.store(true, Ordering::Release),
            Some((false, false)) => {
                return Err(Error::Invalid(
                    "the table objects lacks the column changed_at, and this login does not own it; \
                     let an administrator run the SQL that `shard-manager objects schema` prints"
                        .to_owned(),
                ));
            }
            Some((false, true)) | None => {}
        }
        Ok(())
    }
}
