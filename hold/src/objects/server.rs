//! Serves the application's connection for objects.
//!
//! The application sends loads, commits and calls. The holder sends it the alarms, runs and attempts that it must carry
//! out. If the connection ends, the requests to the database that it has made still complete, but its alarms and tasks
//! are stopped.

use super::drops::{CacheDrop, SpeakingTime};
use super::ends::Completed;
use super::order::Order;
use super::protocol::{self, Ask, Call, MAX_LINE, Request};
use super::runs::{Lines, Takes};
use crate::calls::{Asks, refusal, send};
use crate::connection;
use crate::protocol::Reply;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use leasehold_objects_calls::{Calls, Runner};
use leasehold_objects_storage::{AnyShards, Due, Ending, Error, ObjectId, Storage};
use leasehold_shards::Lease;
use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const MAX_REQUESTS: usize = 16_384;
const MAX_KINDS: usize = 1024;

/// A connection that has said its hello.
pub(crate) struct Arrival {
    pub stream: Stream,
    /// The holder's answer to that hello. A testkit needs none.
    pub hello: Option<Reply>,
    pub takes: Takes,
}

pub(crate) enum Stream {
    Socket(UnixStream),
    /// The connection of a testkit.
    Memory(DuplexStream),
}

type Connection = connection::Connection<Box<dyn AsyncRead + Send + Sync + Unpin>, Box<dyn AsyncWrite + Send + Unpin>>;

impl Stream {
    fn into_connection(self) -> io::Result<Connection> {
        Ok(match self {
            Self::Socket(stream) => {
                let (reader, writer) = tokio::net::UnixStream::from_std(stream)?.into_split();
                Connection::over(Box::new(reader), Box::new(writer))
            }
            Self::Memory(stream) => {
                let (reader, writer) = tokio::io::split(stream);
                Connection::over(Box::new(reader), Box::new(writer))
            }
        })
    }
}

pub(crate) struct Server {
    storage: Arc<Storage>,
    calls: Arc<Calls>,
    asks: Asks,
    shards: AnyShards,
    order: Order,
    connection: Option<Connection>,
    takes: Takes,
    alarms: Alarms,
    cache_drop: Option<CacheDrop>,
    speaking: SpeakingTime,
}

/// The alarms of one connection.
struct Alarms {
    kinds: HashSet<Arc<str>>,
    schedules: JoinSet<()>,
    /// The schedules send due alarms through this channel. It needs no bound, because each kind of object limits how
    /// many of its alarms run at once.
    due_sender: mpsc::UnboundedSender<Due>,
    due: mpsc::UnboundedReceiver<Due>,
    /// The alarms that the application runs, by object and epoch. If the connection ends, they count as having crashed.
    unanswered: HashMap<(ObjectId, u64), Due>,
}

impl Alarms {
    fn new() -> Self {
        let (due_sender, due) = mpsc::unbounded_channel();
        Self { kinds: HashSet::new(), schedules: JoinSet::new(), due_sender, due, unanswered: HashMap::new() }
    }

    fn subscribe(&mut self, storage: &Arc<Storage>, kind: Arc<str>, max: u32) -> Result<(), Error> {
        if self.kinds.len() >= MAX_KINDS {
            return Err(Error::InvalidField(format!("kind: at most {MAX_KINDS} kinds may have alarms")));
        }
        if !self.kinds.contains(&kind) {
            let sender = self.due_sender.clone();
            self.schedules.spawn(storage.alarms(&kind, max, move |due| drop(sender.send(due)))?);
            self.kinds.insert(kind);
        }
        Ok(())
    }
}

impl Server {
    pub fn new(storage: Arc<Storage>, calls: Arc<Calls>, shards: AnyShards, speaking: SpeakingTime) -> Self {
        let asks = Asks::new(calls.client().clone());
        Self {
            storage,
            calls,
            asks,
            shards,
            order: Order::default(),
            connection: None,
            takes: Takes::default(),
            alarms: Alarms::new(),
            cache_drop: None,
            speaking,
        }
    }

    pub async fn run(mut self, mut arriving: mpsc::Receiver<Arrival>) {
        let mut restores = self.storage.restores();
        let mut held = self.storage.held_work();
        loop {
            let overdue = OptionFuture::from(self.cache_drop.as_ref().map(|it| it.overdue(&self.speaking)));
            let line = OptionFuture::from(self.connection.as_mut().map(|it| it.receive_line(MAX_LINE)));
            tokio::select! {
                biased;
                arrived = arriving.recv() => match arrived {
                    Some(arrival) => self.connect(arrival),
                    None => return,
                },
                Ok(()) = restores.changed() => self.ask_to_drop_cache(*restores.borrow()),
                Ok(()) = held.changed() => self.send_held(),
                Some(()) = overdue => {
                    if let Some(cache_drop) = self.cache_drop.take() {
                        cache_drop.enforce();
                    }
                }
                Some(()) = self.order.forget_next() => {}
                Some(()) = self.asks.forget_next() => {}
                Some(due) = self.alarms.due.recv() => self.offer(due),
                Some(line) = line => match line {
                    Some(Ok(line)) => self.read(&line),
                    Some(Err(why)) => self.refuse(None, &Error::InvalidField(why)),
                    None => drop(self.disconnect()),
                },
            }
        }
    }

    /// Replaces the connection. No further line of the previous one is read, so none can overtake a line of this one.
    fn connect(&mut self, arrival: Arrival) {
        let Arrival { stream, hello, takes } = arrival;
        self.disconnect();
        match stream.into_connection() {
            Ok(connection) => self.connection = Some(connection),
            Err(error) => tracing::warn!(%error, "a connection for objects is closed"),
        }

        self.takes = takes;
        if let Some(hello) = hello {
            self.send(hello);
        }
        self.send_cache_drop();
        if !self.storage.held_work().borrow().is_empty() {
            self.send_held();
        }
        let lines =
            |connection: &Connection| Arc::new(Lines { replies: connection.replies(), takes }) as Arc<dyn Runner>;
        self.calls.set_runner(self.connection.as_ref().map(lines));
    }

    fn ask_to_drop_cache(&mut self, number: u64) {
        self.cache_drop = Some(CacheDrop::new(number, &self.shards, &self.speaking, self.cache_drop.take()));
        self.send_cache_drop();
    }

    fn send_cache_drop(&mut self) {
        if let Some(line) = self.cache_drop.as_ref().map(CacheDrop::line) {
            self.send(line);
        }
    }

    fn send_held(&mut self) {
        let work = self.storage.held_work().borrow().clone();
        self.send(Reply::Held { work });
    }

    fn disconnect(&mut self) -> Option<Connection> {
        self.alarms = Alarms::new();
        self.asks.abandon_all();
        self.calls.set_runner(None);
        self.calls.note_long_turns(Vec::new());
        self.calls.forget_instances();
        self.connection.take()
    }

    fn send(&mut self, reply: Reply) {
        if let Some(connection) = &self.connection
            && !connection.send(reply)
        {
            self.disconnect();
        }
    }

    /// Refuses one request. A line without a number cannot be answered, so the whole connection is refused.
    fn refuse(&mut self, line: Option<u64>, error: &Error) {
        if let Some(line) = line {
            return self.send(refusal(line, error));
        }
        tracing::warn!(%error, "a line of the application is refused");
        if let Some(connection) = self.disconnect() {
            tokio::spawn(connection.refuse("BAD_LINE", error.to_string()));
        }
    }

    /// Asks the application to run a due alarm.
    fn offer(&mut self, due: Due) {
        let ObjectId { kind, key } = due.id.clone();
        let epoch = due.lease.epoch();
        let alarm = due.at;
        self.alarms.unanswered.insert((due.id.clone(), epoch), due);
        self.send(Reply::Alarm { kind, key, epoch, alarm });
    }

    fn read(&mut self, line: &[u8]) {
        let (line, request) = protocol::parse(line);
        let begun = request.map_err(Error::InvalidField).and_then(|request| self.serve(line, request));
        if let Err(error) = begun {
            self.refuse(line, &error);
        }
    }

    /// Carries out or begins the `request` in the line with this number.
    fn serve(&mut self, line: Option<u64>, request: Request) -> Result<(), Error> {
        let to = line.unwrap_or_default();
        match request {
            Request::Call { id, epoch, is_document, call } => {
                if is_document {
                    self.storage.declare_documents(&id.kind);
                }
                self.begin(to, id, epoch, call)
            }
            Request::Alarms { kind, max } => self.alarms.subscribe(&self.storage, kind, max),
            Request::CacheDropped(number) => {
                self.cache_drop.take_if(|asked| asked.is_confirmed_by(number));
                Ok(())
            }
            Request::Ask(ask, attempt) => self.ask(to, ask, attempt),
            Request::Abandon(line) => {
                self.asks.abandon(line);
                Ok(())
            }
            Request::Serve { proof, body } => {
                let calls = Arc::clone(&self.calls);
                let replies = self.replies();
                self.asks.spawn(async move {
                    let (status, body) = calls.serve(&proof, body.as_bytes()).await;
                    send(replies.as_ref(), Reply::Served { to, status: status.as_u16(), body });
                })
            }
            Request::Ran(run, began, ended) => {
                self.calls.ran_since(began, run, ended);
                Ok(())
            }
            Request::Called(object, tried) => {
                self.calls.count_local(&object, &tried.run, tried.ended.as_deref());
                Ok(())
            }
            Request::Peeked(run, state) => {
                self.calls.peeked(run, state);
                Ok(())
            }
            Request::Tables(kind, tables) => {
                // Refusing the connection would also stop the other kinds. This one's commits get the error.
                if let Err(error) = self.calls.declare_tables(&kind, tables) {
                    tracing::error!(kind = &*kind, %error, "the tables of a kind are refused, and so are its commits");
                }
                Ok(())
            }
            Request::Derived(run, results) => {
                self.calls.derived(run, results);
                Ok(())
            }
            Request::LongTurns(turns) => {
                self.calls.note_long_turns(turns);
                Ok(())
            }
            Request::Figures(figures) => {
                self.calls.note_figures(figures);
                Ok(())
            }
            Request::Task(definition) => self.calls.tasks().define(definition),
            Request::AttemptCall { attempt, method, args, trace } => {
                let calls = Arc::clone(&self.calls);
                let replies = self.replies();
                self.asks.spawn(async move {
                    let reply = match calls.tasks().call(attempt, method, args, trace).await {
                        Ok(outcome) => Reply::outcome(to, outcome),
                        Err(error) => refusal(to, &error),
                    };
                    send(replies.as_ref(), reply);
                })
            }
            Request::Emit { attempt, items } => self.emit(line, attempt, items),
            Request::TimeUsed { attempts, runs } => {
                if self.takes.stopwatches {
                    self.count_time(attempts, runs);
                }
                Ok(())
            }
            Request::AttemptDone { attempt, ended, has_lost_slots } => {
                if has_lost_slots && let Some(stopwatch) = self.calls.tasks().stopwatch(attempt) {
                    stopwatch.note_disruption();
                }
                self.calls.tasks().ended(attempt, ended);
                Ok(())
            }
            Request::Unknown => Ok(()),
            Request::AlarmDone { id, epoch, error, finished } => {
                if let Some(due) = self.alarms.unanswered.remove(&(id, epoch)) {
                    // If the client does not say whether the callback finished, assume that it did, unless the
                    // lease is ending, because a hand-over may then have cut it off.
                    let is_finished = finished.unwrap_or_else(|| due.lease.ending().now_or_never().is_none());
                    tokio::spawn(due.end(if is_finished { Ending::Finished } else { Ending::Unfinished }, error));
                }
                Ok(())
            }
        }
    }

    fn ask(&mut self, to: u64, ask: Ask, attempt: Option<u64>) -> Result<(), Error> {
        let stopwatch = attempt.and_then(|number| self.calls.tasks().stopwatch(number));
        self.asks.begin(to, ask, stopwatch, self.replies())
    }

    /// Adds items to an attempt's output. A line with a number is answered once the output's buffer has room again.
    fn emit(&mut self, line: Option<u64>, attempt: u64, items: Vec<Arc<str>>) -> Result<(), Error> {
        let (to, room) = match (line, self.calls.tasks().emit(attempt, items)) {
            (Some(to), room) => (to, room?),
            // After these errors the attempt is over, and its function is told so.
            (None, Ok(_) | Err(Error::AttemptEnded(_) | Error::InvalidState(_))) => return Ok(()),
            (None, Err(error)) => return Err(error),
        };
        let replies = self.replies();
        self.asks.spawn(async move {
            let reply = room.await.map_or_else(|error| refusal(to, &error), |()| Reply::Emitted { to });
            send(replies.as_ref(), reply);
        })
    }

    fn count_time(&self, attempts: Vec<(u64, u64)>, runs: Vec<(u64, u64)>) {
        for (number, ms) in attempts {
            if let Some(stopwatch) = self.calls.tasks().stopwatch(number) {
                stopwatch.add(Duration::from_millis(ms));
            }
        }
        for (number, ms) in runs {
            if let Some(stopwatch) = self.calls.stopwatch_of_run(number) {
                stopwatch.add(Duration::from_millis(ms));
            }
        }
    }

    /// Queues a request to the database behind the object's earlier ones.
    fn begin(&mut self, to: u64, id: ObjectId, epoch: u64, call: Call) -> Result<(), Error> {
        if self.order.len() >= MAX_REQUESTS {
            return Err(Error::Overloaded(format!("{MAX_REQUESTS} requests wait for the database; try again")));
        }
        let shard = self.shards.shard_of(&id.key);
        let not_held = || Error::TurnCancelled(format!("this holder does not have shard {shard} at epoch {epoch}"));
        let lease = self.shards.lease(shard).filter(|lease| lease.epoch() == epoch).ok_or_else(not_held)?;

        let completed = if let Call::Commit { runs, .. } = &call { runs.clone() } else { Vec::new() };
        let ends_runs = self.takes.ends_at_commit;
        let calls = Arc::clone(&self.calls);
        let answer = self.answer(lease, to, id.clone(), call)?;
        let replies = self.replies();

        self.order.run(id.clone(), async move {
            let answer = answer.await;
            if matches!(answer, Err(Error::OutcomeUnknown(_))) {
                for run in &completed {
                    run.tell_id(replies.as_ref());
                }
            }

            let has_succeeded = answer.is_ok();
            // If the reply is lost, the application treats the commit's outcome as unknown.
            let is_sent = send(replies.as_ref(), answer.unwrap_or_else(|error| refusal(to, &error)));
            if is_sent && has_succeeded {
                for run in completed {
                    run.end(&calls, &id, ends_runs);
                }
            }
        });
        Ok(())
    }

    fn replies(&self) -> Option<mpsc::WeakSender<Reply>> {
        self.connection.as_ref().map(Connection::replies)
    }

    /// The future that carries out `call`. Its deadline counts from now, so it includes the wait for earlier requests.
    fn answer(
        &self,
        lease: Lease,
        to: u64,
        id: ObjectId,
        call: Call,
    ) -> Result<BoxFuture<'static, Result<Reply, Error>>, Error> {
        let storage = Arc::clone(&self.storage);
        let deadline = self.storage.deadline();
        Ok(match call {
            Call::Load { of_document } => async move {
                // The application checks the holds once it has the row, so it must get those first.
                storage.await_holds(&lease).await;
                let row = storage.load(&lease, &id, deadline).await?;
                let is_deleted = of_document && row.version == 0 && storage.is_deleted_document(&lease, &id).await?;
                Ok(protocol::loaded(to, row, is_deleted))
            }
            .boxed(),
            Call::Result { key, request_line } => {
                let calls = Arc::clone(&self.calls);
                async move {
                    let result = calls.result(&lease, &id, &key, request_line.as_deref(), deadline).await?;
                    Ok(Reply::Result { to, result })
                }
                .boxed()
            }
            Call::Entries(range, changes) => async move {
                Ok(Reply::Entries { to, entries: storage.entries((&lease, &id), &range, &changes, deadline).await? })
            }
            .boxed(),
            Call::Operate(run) => {
                let calls = Arc::clone(&self.calls);
                async move { Ok(protocol::operated(to, calls.operate(run, &lease, &id, deadline).await?)) }.boxed()
            }
            Call::Commit { commit, draft, runs, request_line } => {
                let runs = runs.iter().map(Completed::stored).collect();
                let commit = self.calls.prepare(commit, *draft, runs, request_line.as_deref())?;
                let calls = Arc::clone(&self.calls);
                async move {
                    let stamp = calls.commit(&lease, &commit, deadline).await?.map(|it| it.to_string());
                    Ok(Reply::Committed { to, version: commit.version_after(), stamp })
                }
                .boxed()
            }
        })
    }
}
