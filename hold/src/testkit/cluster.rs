//! One test's holder: the server for objects on a database in memory, with the application at the other end of a pipe.

use super::Error;
use super::protocol::{Command, Health, KeptMessage, Options, Outcome, Request, Response, ResultRow, Stage, Step};
use super::runtime::PausedRuntime;
use super::shards::Assignments;
use super::steps::Steps;
use crate::objects::{Arrival, Server, SpeakingTime, Stream, Takes};
use leasehold_model::ShardCount;
use leasehold_objects_calls::Calls;
use leasehold_objects_calls::testkit::TestDatabase;
use leasehold_objects_storage::tables::Value;
use leasehold_objects_storage::{Database, ObjectId, lock};
use leasehold_persistence::objects::{self, MemoryObjectStore};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, WriteHalf};
use tokio::sync::{Notify, mpsc};

const PIPE_BYTES: usize = 64 << 10;
/// The package lets the holder's timers run after this share of the time for which the connection has been quiet. So
/// a timer is late by at most that share, and a quiet test makes few requests.
const QUIET_SHARE: u64 = 4;
/// A timer must not be so late that the package gives up waiting for the answer to a call.
const LONGEST_PAUSE_MS: u64 = 500;
/// The holder pauses for a few milliseconds between two reads of due work. After each move of the clock, this much of
/// its time may pass at once, so that a long `advance` does not wait for those pauses.
const SKIPPED_PER_MOVE_MS: u32 = 12;
/// The same for a shard that the application has loaded or released.
const SKIPPED_PER_SHARD_MS: u32 = 30;

pub(super) struct Cluster {
    /// `None` only while this is dropped.
    parts: Option<Parts>,
    runtime: PausedRuntime,
}

/// All that needs the runtime.
struct Parts {
    assignments: Assignments,
    steps: Steps,
    arrivals: mpsc::Sender<Arrival>,
    /// The application's end of the connection. `None` while it is not connected.
    pipe: Option<WriteHalf<DuplexStream>>,
    /// What the holder has written on that connection since the last response.
    written: Arc<Mutex<String>>,
    /// Is notified of each such line. No more time passes then, because the line may need an answer first.
    has_written: Arc<Notify>,
    /// The uptime of the last request with a line or a command, or of the last response with a line.
    active_ms: u64,
    /// The uptime of the last request.
    uptime_ms: u64,
    /// What is left of [`SKIPPED_PER_MOVE_MS`].
    skippable_ms: u32,
}

impl Cluster {
    pub fn open(options: &Options) -> Result<Self, Error> {
        ShardCount::new(options.shard_count).map_err(|error| Error::Invalid(error.to_string()))?;
        let runtime = PausedRuntime::new()?;
        let parts = runtime.block_on(Parts::start(options))?;
        runtime.run_until_idle();
        Ok(Self { parts: Some(parts), runtime })
    }

    /// Lets the time of `request` pass, reads its lines, and then carries out its command.
    pub fn answer(&mut self, request: Request) -> Result<Response, Error> {
        let Request { uptime_ms, lines, command, .. } = request;
        let runtime = &self.runtime;
        let parts = self.parts.as_mut().expect("only `drop` takes them");
        let mut is_active = !lines.is_empty();

        runtime.run_for(Duration::from_millis(uptime_ms.saturating_sub(parts.uptime_ms)), &parts.has_written);
        parts.uptime_ms = parts.uptime_ms.max(uptime_ms);
        if !lines.is_empty() {
            let pipe = parts.pipe.as_mut().ok_or_else(|| Error::Invalid("lines: connect first".to_owned()))?;
            runtime.block_on(pipe.write_all(lines.as_bytes()))?;
            runtime.run_until_idle();
        }

        let mut outcome = None;
        if let Some(command) = command {
            outcome = parts.carry_out(runtime, command)?;
            is_active |= !matches!(outcome, Some(Outcome::Busy(_)));
            runtime.run_until_idle();
        }

        let lines = std::mem::take(&mut *lock(&parts.written));
        if is_active || !lines.is_empty() {
            parts.active_ms = uptime_ms;
        }
        let pause_ms = (uptime_ms.saturating_sub(parts.active_ms) / QUIET_SHARE).clamp(1, LONGEST_PAUSE_MS);
        Ok(Response {
            lines,
            now_ms: parts.steps.storage.now_ms(),
            next_uptime_ms: uptime_ms + pause_ms,
            released: parts.assignments.take_released(),
            outcome,
            ..Response::default()
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _context = self.runtime.enter();
        self.parts = None;
    }
}

impl Parts {
    async fn start(options: &Options) -> Result<Self, Error> {
        let assignments = Assignments::new(options.shard_count, Duration::from_millis(options.grace_ms));
        let shards = assignments.shards();
        let rows = Arc::new(MemoryObjectStore::default());
        let storage = Database::for_test(rows.clone()).start(&shards).await?;
        storage.stop_clock();

        let calls = Calls::start(&storage, &shards);
        let database = TestDatabase::new(Arc::clone(&rows), &calls);
        let (arrivals, arriving) = mpsc::channel(1);
        let server = Server::new(Arc::clone(&storage), Arc::clone(&calls), shards.clone(), SpeakingTime::default());
        tokio::spawn(server.run(arriving));

        let steps = Steps { rows, database, storage, calls, shards, exact_time: options.exact_time };
        Ok(Self {
            assignments,
            steps,
            arrivals,
            pipe: None,
            written: Arc::default(),
            active_ms: 0,
            has_written: Arc::default(),
            uptime_ms: 0,
            skippable_ms: SKIPPED_PER_MOVE_MS,
        })
    }

    fn carry_out(&mut self, runtime: &PausedRuntime, command: Command) -> Result<Option<Outcome>, Error> {
        let _context = runtime.enter();
        let Steps { rows, database, calls, .. } = &self.steps;
        match command {
            Command::Connect => {
                calls.forget_tables();
                runtime.block_on(self.connect())?;
            }
            Command::Disconnect => {
                // As at the stop of a process, running attempts use no try.
                calls.tasks().interrupt(|_| true);
                if let Some(mut pipe) = self.pipe.take() {
                    runtime.block_on(pipe.shutdown())?;
                }
                self.written = Arc::default();
            }
            Command::Shard { shard, epoch, stage } => {
                self.assignments.note(shard, epoch, stage)?;
                match stage {
                    Stage::Serving => self.skip_while(runtime, || self.steps.is_taking_over(shard)),
                    Stage::Released | Stage::Lost => self.skip_while(runtime, || !self.assignments.is_released(shard)),
                    Stage::Loading | Stage::Leaving => {}
                }
            }
            Command::Step(step) => return Ok(self.step(runtime, &step)),
            Command::FailNextCommit { stored } => database.fail_next_commit(stored),
            Command::Interrupt { kind, key } => {
                let wanted = ObjectId { kind, key };
                return Ok(Some(Outcome::Interrupted(calls.tasks().interrupt(|object| *object == wanted))));
            }
            Command::Kept => return Ok(Some(Outcome::Kept(database.kept_messages().into_iter().map(kept).collect()))),
            Command::Sql { sql, parameters } => {
                let text = serde_json::Value::from(parameters).to_string();
                let parameters: Vec<Value> =
                    serde_json::from_str(&text).map_err(|why| Error::Invalid(format!("parameters: {why}")))?;
                return Ok(Some(Outcome::Rows(database.sql(&sql, &parameters)?.into_iter().map(ResultRow).collect())));
            }
            Command::Failure => return Ok(self.steps.failure()),
            Command::Health { health } => rows.set_health(match health {
                Health::Well => objects::Health::Well,
                Health::Slow => objects::Health::Slow,
                Health::Away => objects::Health::Away,
            }),
        }
        Ok(None)
    }

    /// Skips the holder's pauses while it takes a shard over, or lets go of one.
    fn skip_while(&self, runtime: &PausedRuntime, is_under_way: impl Fn() -> bool) {
        runtime.run_until_idle();
        for _ in 0..SKIPPED_PER_SHARD_MS {
            if !is_under_way() {
                return;
            }
            runtime.run_for(Duration::from_millis(1), &self.has_written);
        }
    }

    fn step(&mut self, runtime: &PausedRuntime, step: &Step) -> Option<Outcome> {
        loop {
            // Such a line may begin an attempt, and the package decides when the clock may move after that.
            if !lock(&self.written).is_empty() {
                return Some(Outcome::Busy("the work that has just begun".to_owned()));
            }

            let outcome = self.steps.take(step);
            if !matches!(outcome, Some(Outcome::Busy(_))) {
                self.skippable_ms = SKIPPED_PER_MOVE_MS;
                return outcome;
            }
            if self.skippable_ms == 0 {
                return outcome;
            }
            self.skippable_ms -= 1;
            runtime.run_for(Duration::from_millis(1), &self.has_written);
        }
    }

    async fn connect(&mut self) -> Result<(), Error> {
        let (own_end, holders_end) = tokio::io::duplex(PIPE_BYTES);
        let arrival = Arrival { stream: Stream::Memory(holders_end), hello: None, takes: Takes::IN_TESTKIT };
        self.arrivals.send(arrival).await.map_err(|_| std::io::Error::other("the server for objects has ended"))?;

        let (reader, writer) = tokio::io::split(own_end);
        self.pipe = Some(writer);
        self.written = Arc::default();

        let written = Arc::clone(&self.written);
        let has_written = Arc::clone(&self.has_written);
        tokio::spawn(async move {
            let mut lines = BufReader::new(reader).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                lock(&written).extend([&line, "\n"]);
                has_written.notify_waiters();
            }
        });
        Ok(())
    }
}

fn kept(stored: leasehold_objects_storage::KeptMessage) -> KeptMessage {
    let ObjectId { kind, key } = stored.receiver();
    KeptMessage { kind, key, method: stored.method, code: stored.code, reason: stored.reason }
}
