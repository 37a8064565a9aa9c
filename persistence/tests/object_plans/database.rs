//! A database of objects that measures what each call reads.

use super::reads::{Allowance, Explained};
use super::rows;
use leasehold_harness::Postgres;
use leasehold_persistence::objects::distribute::{self, Options};
use leasehold_persistence::objects::inspect::Inspector;
use leasehold_persistence::objects::{Error, ObjectStore, open_with_timeout};
use sqlx::{AssertSqlSafe, Connection, SqliteConnection, raw_sql};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);
/// The inspector's counts stop here.
const MAX_COUNTED: u64 = 20;
/// The most bytes that a call may read from SQLite's files. An index of a large table has more than twice as many.
const MAX_BYTES: u64 = 300_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    Postgres,
    /// The second of two partitions.
    Partitions,
    Sqlite,
}

enum Place {
    Postgres { server: Postgres, log: File },
    Sqlite { url: String, _folder: TempDir },
}

pub struct Database {
    pub backend: Backend,
    pub store: Arc<dyn ObjectStore>,
    pub inspector: Inspector,
    place: Place,
    is_filled: Cell<bool>,
    excesses: RefCell<Vec<String>>,
    /// The statements that the measured calls have sent to PostgreSQL.
    pub statements: RefCell<BTreeSet<String>>,
}

async fn start_postgres(backend: Backend) -> (String, Place) {
    let server = Postgres::start_with(&[
        ("autovacuum", "off"),
        ("shared_preload_libraries", "auto_explain"),
        ("auto_explain.log_min_duration", "0"),
        ("auto_explain.log_format", "json"),
        ("auto_explain.log_analyze", "on"),
        ("auto_explain.log_buffers", "on"),
        ("auto_explain.log_timing", "off"),
        ("auto_explain.log_nested_statements", "on"),
    ]);
    if backend == Backend::Partitions {
        distribute::run(&server.url(), Options { partitions: Some(2), without_citus: true }, &|_| ()).await.unwrap();
    }

    let log = File::open(server.folder().join("log")).unwrap();
    (server.url(), Place::Postgres { server, log })
}

/// The bytes that this process has read from files. Each test has a process of its own.
fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

impl Database {
    pub async fn start(backend: Backend) -> Self {
        let (url, place) = if backend == Backend::Sqlite {
            let folder = tempfile::tempdir().unwrap();
            let url = format!("sqlite:{}/objects.db", folder.path().display());
            (url.clone(), Place::Sqlite { url, _folder: folder })
        } else {
            start_postgres(backend).await
        };

        let whole = open_with_timeout(&url, PATIENCE).await.unwrap();
        whole.record_change_times().await.unwrap();
        let store = whole.partitions().get(1).map_or_else(|| Arc::clone(&whole), Arc::clone);
        let mut inspector = Inspector::open(&url, PATIENCE).await.unwrap();
        inspector.count_up_to(MAX_COUNTED);

        Self {
            backend,
            store,
            inspector,
            place,
            is_filled: Cell::new(false),
            excesses: RefCell::default(),
            statements: RefCell::default(),
        }
    }

    /// Runs statements on the tables of the store.
    pub async fn execute(&self, sql: &str) {
        match &self.place {
            Place::Postgres { server, .. } => {
                let session = "SET search_path = leasehold_partitions, leasehold_objects; SET leasehold.partition = 1";
                server.sql(&format!("{session}; {sql}"));
            }
            Place::Sqlite { url, .. } => {
                let mut connection = SqliteConnection::connect(url).await.unwrap();
                raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.unwrap();
                connection.close().await.unwrap();
            }
        }
    }

    /// Converts an expression from Unix milliseconds to a stored time.
    pub fn time(&self) -> fn(&str) -> String {
        match self.backend {
            Backend::Postgres | Backend::Partitions => |millis| format!("to_timestamp(({millis}) / 1000.0)"),
            Backend::Sqlite => str::to_owned,
        }
    }

    /// Makes the tables large. From now on, calls that read too much are noted.
    pub async fn fill(&self) {
        let mut statements = rows::statements(self.time());
        if self.backend == Backend::Partitions {
            statements.push(rows::inbox());
        }
        self.execute(&statements.join("; ")).await;
        self.is_filled.set(true);
    }

    pub fn is_filled(&self) -> bool {
        self.is_filled.get()
    }

    /// Gathers statistics, as autovacuum does. On SQLite only an administrator would.
    pub async fn analyze(&self) {
        match &self.place {
            Place::Postgres { server, .. } => drop(server.sql("VACUUM ANALYZE")),
            Place::Sqlite { .. } => self.execute("ANALYZE").await,
        }
    }

    /// Describes the calls that have read too much since the last time.
    pub fn take_excesses(&self) -> Vec<String> {
        self.excesses.take()
    }

    /// Awaits a `call` that must succeed, and must read few rows.
    pub async fn measure<T>(&self, name: &str, call: impl Future<Output = Result<T, Error>>) -> T {
        self.measure_with(name, Allowance::default(), call).await
    }

    /// As [`Self::measure`], for a call that may read more of one table.
    pub async fn measure_with<T>(
        &self,
        name: &str,
        allowance: Allowance,
        call: impl Future<Output = Result<T, Error>>,
    ) -> T {
        let mut excesses = Vec::new();
        let answer = match &self.place {
            Place::Postgres { log, .. } => {
                io::copy(&mut &*log, &mut io::sink()).unwrap();
                let answer = call.await;
                for explained in Explained::all_in(&io::read_to_string(log).unwrap()) {
                    excesses.extend(explained.excesses(allowance));
                    self.statements.borrow_mut().insert(explained.sql);
                }
                answer
            }
            Place::Sqlite { .. } => {
                // A commit of another connection empties the caches of the store's, so the call must read all that it
                // needs. After the checkpoint, the call makes none of its own.
                self.execute(
                    "REPLACE INTO namespaces VALUES ('other', random() % 1000); PRAGMA wal_checkpoint(TRUNCATE)",
                )
                .await;
                let before = bytes_read();
                let answer = call.await;
                let bytes = bytes_read() - before;
                if bytes > MAX_BYTES + allowance.bytes() {
                    excesses.push(format!("it has read {bytes} bytes"));
                }
                answer
            }
        };

        if self.is_filled.get() {
            self.excesses.borrow_mut().extend(excesses.iter().map(|excess| format!("- {name}: {excess}")));
        }
        answer.unwrap_or_else(|error| panic!("{name}: {error}"))
    }
}
