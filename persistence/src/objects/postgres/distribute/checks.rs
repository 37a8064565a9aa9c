//! What must be true before a conversion changes anything.

use super::super::{TABLES, effects, marks, partitions};
use super::Conversion;
use crate::objects::Error;
use crate::objects::tables::claims;
use crate::postgres::schema::has_table;
use sqlx::{Row, query, raw_sql};

/// Conditions in SQL, each with the reason for refusing the conversion if it is false.
const NEEDS: [(&str, &str); 3] = [
    ("current_setting('server_version_num')::int >= 140000", "partitions need PostgreSQL 14 or later"),
    (
        "has_database_privilege(current_database(), 'CREATE')",
        "this login may not create schemas; run GRANT CREATE ON DATABASE for it",
    ),
    (
        "NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = to_regnamespace('leasehold_objects') \
         AND NOT (pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'CREATE')))",
        "this login must own the tables in the schema leasehold_objects, and needs CREATE on that schema",
    ),
];

/// The further conditions of a conversion for Citus.
const CITUS_NEEDS: [(&str, &str); 4] = [
    (
        "EXISTS (SELECT FROM pg_extension WHERE extname = 'citus' AND split_part(extversion, '.', 1)::int >= 12)",
        "the database lacks the extension citus, 12 or later; install it, and run CREATE EXTENSION citus on each node",
    ),
    (
        "EXISTS (SELECT FROM pg_dist_node WHERE isactive AND shouldhaveshards AND noderole = 'primary')",
        "Citus has no worker; run citus_set_coordinator_host and citus_add_node",
    ),
    ("citus_is_coordinator()", "the URL must name the coordinator of Citus"),
    (
        "NOT EXISTS (SELECT FROM pg_dist_node WHERE noderole = 'primary' AND NOT (hasmetadata AND metadatasynced))",
        "a worker lacks the metadata of Citus; run start_metadata_sync_to_all_nodes()",
    ),
];

fn refusal(why: &str) -> Error {
    Error::Invalid(format!("{why}. Nothing is converted"))
}

impl Conversion<'_> {
    pub(super) async fn check_needs(&mut self, without_citus: bool) -> Result<(), Error> {
        self.check_conditions(&NEEDS).await?;
        if without_citus {
            return Ok(());
        }

        self.check_no_tables().await?;
        self.check_conditions(&CITUS_NEEDS).await?;
        self.check_workers().await
    }

    async fn check_conditions(&mut self, needs: &[(&str, &str)]) -> Result<(), Error> {
        for (condition, why) in needs {
            if !self.holds(condition).await? {
                return Err(refusal(why));
            }
        }
        Ok(())
    }

    /// Fails unless this login can create schemas on every worker. The error names each worker on which it cannot.
    async fn check_workers(&mut self) -> Result<(), Error> {
        const UNFIT: &str = "SELECT nodename || ':' || nodeport, success, result \
             FROM run_command_on_workers('SELECT has_database_privilege(current_database(), ''CREATE'')') \
             WHERE result <> 't' ORDER BY 1";

        let mut reasons = Vec::new();
        let mut has_failure = false;
        for row in self.rows(query(UNFIT)).await? {
            let worker: &str = row.get(0);
            let has_answered: bool = row.get(1);
            let result: &str = row.get(2);
            if has_answered {
                reasons.push(format!("the worker {worker} does not grant this login CREATE on the database"));
            } else {
                reasons.push(format!("the worker {worker} cannot be used: {result}"));
                has_failure = true;
            }
        }

        if has_failure {
            reasons.extend(self.error_of_a_worker().await?);
        }
        if reasons.is_empty() { Ok(()) } else { Err(refusal(&reasons.join("; "))) }
    }

    /// The error of the first worker that fails, with its name.
    ///
    /// `run_command_on_workers` says only that a connection has failed. Citus says why when it has to pass a command on
    /// to every worker, so this sends such a command and rolls it back.
    async fn error_of_a_worker(&mut self) -> Result<Option<String>, Error> {
        self.execute("BEGIN; SET LOCAL citus.multi_shard_modify_mode = sequential").await?;
        let probe = raw_sql("CREATE SCHEMA leasehold_probe").execute(&mut self.connection);
        let error = self.server.bounded(probe).await.err().map(|failed| failed.to_string());
        self.execute("ROLLBACK").await?;
        Ok(error)
    }

    pub(super) async fn check(&mut self, count: u32, without_citus: bool) -> Result<(), Error> {
        self.check_needs(without_citus).await?;

        for group in [&TABLES, &effects::TABLES.group, &marks::TABLES.group] {
            if group.stored_version(&self.server, &mut self.connection).await? > group.newest_usable {
                return Err(refusal("a newer build has made these tables; use that"));
            }
        }

        if self.holds("to_regclass('leasehold_partitions.objects') IS NOT NULL").await?
            && self.holds("EXISTS (SELECT 1 FROM leasehold_partitions.objects LIMIT 1)").await?
        {
            return Err(refusal("the schema leasehold_partitions has objects already; drop or rename it"));
        }
        self.check_stopped().await?;

        let additions =
            self.texts(&include_str!("additions.sql").replace("{tables}", &partitions::TABLES.join(","))).await?;
        if !additions.is_empty() {
            return Err(refusal(&format!(
                "these cannot be carried over, so drop them first: {}",
                additions.join("; ")
            )));
        }

        if self.holds("to_regclass('namespaces') IS NOT NULL").await? {
            self.check_namespaces(count).await
        } else {
            Ok(())
        }
    }

    /// Fails while commits may write the user's own tables, which they cannot do on Citus.
    async fn check_no_tables(&mut self) -> Result<(), Error> {
        if !self.holds(&has_table("table_claims")).await? {
            return Ok(());
        }
        match &*self.texts(claims::LIST).await?.join(", ") {
            "" => Ok(()),
            tables => Err(refusal(&format!(
                "objects on Citus cannot write your own tables, and these are in use: {tables}; deploy a release \
                 without them, and then run `shard-manager objects table NAME --release` for each"
            ))),
        }
    }

    /// Fails if a service is connected. Its sessions are recognized by their application name. A URL may override that
    /// name, so they are also recognized by the text of their last query. That works because an executor reads its
    /// fences regularly, even when it is idle.
    pub(super) async fn check_stopped(&mut self) -> Result<(), Error> {
        const CLIENTS: &str = "SELECT DISTINCT coalesce(host(client_addr), 'an unknown address') FROM pg_stat_activity \
             WHERE datname = current_database() AND pid <> pg_backend_pid() AND application_name <> 'leasehold-operator' \
                 AND (application_name = 'leasehold-objects' OR query ~ 'generation >> 40|AS generation,') LIMIT 10";
        match &*self.texts(CLIENTS).await?.join(", ") {
            "" => Ok(()),
            clients => Err(refusal(&format!("a service is running, at {clients}; stop all its processes"))),
        }
    }

    async fn check_namespaces(&mut self, count: u32) -> Result<(), Error> {
        const UNKNOWN: &str =
            "SELECT namespace FROM objects WHERE namespace NOT IN (SELECT namespace FROM namespaces) LIMIT 1";
        if let Some(name) = self.texts(UNKNOWN).await?.pop() {
            return Err(refusal(&format!(
                "the namespace {name:?} has objects and no shard count; start its service once"
            )));
        }

        for row in self.rows(query("SELECT namespace, shard_count FROM namespaces ORDER BY 1")).await? {
            let name: &str = row.get(0);
            let shards: i32 = row.get(1);
            let how = if shards.unsigned_abs().is_multiple_of(count) { "evenly" } else { "unevenly" };
            (self.tell)(&format!("converting the namespace {name:?}, whose {shards} shards divide {how}"));
        }
        Ok(())
    }
}
