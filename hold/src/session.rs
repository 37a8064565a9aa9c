//! The conversation with one application, over any number of connections.

use crate::assignments::Assignments;
use crate::connection::Connection;
use crate::listener::{Greeted, Listener};
use crate::membership::Membership;
use crate::objects::Objects;
use crate::options::Options;
use crate::protocol::{Answer, Claim, FEATURES, Locate, Numbered, Reply, Request, Status, VERSION, millis};
use crate::relay::{Callback, Relay};
use crate::reservations::Reservations;
use crate::{Error, Mode};
use futures::FutureExt;
use futures::future::OptionFuture;
use leasehold_actors::extension::{Failure, ShardsExt};
use leasehold_model::ShardId;
use leasehold_rpc::platform::Platform;
use leasehold_shards::{NotMine, Shards};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

pub(crate) const NOT_JOINED: &str = "the holder has not joined the cluster yet";
const SHORTEST_BEAT: Duration = Duration::from_millis(5);
const LONGEST_BEAT: Duration = Duration::from_secs(1);
/// How often the session looks at promises and at the membership while nothing happens.
const TICK: Duration = Duration::from_millis(50);
/// How long a holder that was told to stop and has left waits for the application to close the connection.
const LINGER: Duration = Duration::from_secs(10);

/// Serves the application of `first` until it has left the cluster and closed its connection, or has ended.
pub(crate) async fn run(first: Greeted, listener: &mut Listener, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let Greeted { connection, hello, process } = first;
    let options = match Options::read(hello.options.into(), listener) {
        Ok(options) => options,
        Err(error) => return fail(Some(connection), error).await,
    };
    let (membership, (relay, mut callbacks)) = (Membership::default(), mpsc::unbounded_channel());
    let mut session = Session::new(&membership, hello.application.clone(), &options);
    session.connect(connection);
    let mut left = pin!(membership.run(hello.application, process, options, Relay(relay)).fuse());
    let mut ended = pin!(OptionFuture::from(process.map(|pid| Platform::current().process_ended(pid).fuse())));
    let (mut stop, mut stopped, mut left_at) = (pin!(stop.fuse()), false, None::<Instant>);
    while left_at.is_none_or(|at| session.connection.is_some() && !(stopped && at.elapsed() >= LINGER)) {
        let wake_at = session.act();
        tokio::select! {
            Some(()) = &mut ended => session.abandon("the application has ended"),
            Some(line) = OptionFuture::from(session.connection.as_mut().map(Connection::receive)) => session.read(line),
            Some(callback) = callbacks.recv() => {
                session.note(callback);
                (0..callbacks.len()).filter_map(|_| callbacks.try_recv().ok()).for_each(|it| session.note(it));
            }
            reply = session.reservations.next() => session.send(reply),
            greeted = listener.next() => session.greet(greeted, listener.mode),
            () = &mut stop => {
                stopped = true;
                membership.leaving.set(()).ok();
            }
            result = &mut left => match result {
                Ok(()) => {
                    (session.has_left, left_at) = (true, Some(Instant::now()));
                    listener.membership_ended();
                }
                Err(error) => return fail(session.connection, error).await,
            },
            () = sleep_until(wake_at) => {}
        }
    }
    Ok(())
}

async fn fail(connection: Option<Connection>, error: Error) -> Result<(), Error> {
    let code = match &error {
        Error::InvalidOption(_) | Error::IdentityFile { .. } => "INVALID_OPTION",
        Error::Unreachable(_) => "UNREACHABLE",
        Error::Rejected(_) => "REJECTED",
        Error::Failed(_) | _ => "FAILED",
    };
    OptionFuture::from(connection.map(|connection| connection.refuse(code, error.to_string()))).await;
    Err(error)
}

/// Whether the application can be trusted with shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Speaking,
    /// Every promise has ended, but no leader could take its shards. They are kept for when it wakes.
    Stalled,
    /// Every promise has ended, and the leader is told so.
    Silent,
    /// It has ended, or another has taken its place.
    Gone,
}

struct Session<'a> {
    membership: &'a Membership,
    id: String,
    application: String,
    stall_timeout: Duration,
    is_debugging: bool,
    grace: Duration,
    connection: Option<Connection>,
    assignments: Assignments,
    reservations: Reservations,
    health: Health,
    /// What is known of the application's last failure.
    failure: Option<Failure>,
    /// What the application says of itself.
    unfit: Option<String>,
    has_left: bool,
    /// The latest claim's number, and when it was read if it has no answer yet.
    claim: (u64, Option<Instant>),
    answers: u64,
    answered_at: Instant,
    /// What the last answer on this connection said.
    told: Option<Status>,
    next_beat: Instant,
    /// When the application counts as silent, unless a claim comes.
    silent_at: Instant,
}

impl<'a> Session<'a> {
    fn new(membership: &'a Membership, application: String, options: &Options) -> Self {
        Self {
            membership,
            id: uuid::Uuid::new_v4().to_string(),
            application,
            stall_timeout: options.stall_timeout,
            is_debugging: options.is_debugging,
            grace: options.grace,
            connection: None,
            assignments: Assignments::new(options.grace, options.stall_timeout),
            reservations: Reservations::default(),
            health: Health::Speaking,
            failure: None,
            unfit: None,
            has_left: false,
            claim: (0, None),
            answers: 0,
            answered_at: Instant::now(),
            told: None,
            next_beat: Instant::now(),
            silent_at: Instant::now() + options.stall_timeout,
        }
    }

    fn shards(&self) -> Option<&'a Shards<Relay>> {
        self.membership.joined.get()
    }

    fn greet(&mut self, Greeted { connection, hello, .. }: Greeted, mode: Mode) {
        if hello.application == self.application && !hello.is_of_worker() && self.health != Health::Gone {
            return if hello.is_for_objects() {
                self.connect_objects(connection, (&hello).into())
            } else {
                self.connect(connection)
            };
        }
        if mode == Mode::Sidecar && self.health == Health::Silent && hello.channel.is_none() {
            self.abandon("another application has taken the place of a silent one");
        }
        tokio::spawn(connection.refuse("BUSY", "another application uses this holder".to_owned()));
    }

    fn connect(&mut self, connection: Connection) {
        self.disconnect();
        self.connection = Some(connection);
        self.send(self.hello());
    }

    fn connect_objects(&self, connection: Connection, takes: crate::objects::Takes) {
        let (code, why) = match (self.membership.objects.get(), self.shards()) {
            (Some(objects), _) => return objects.accept(connection, self.hello(), takes),
            (None, Some(_)) => ("INVALID_OPTION", "store: objects need this option in the first hello"),
            (None, None) => ("SHARDING_NOT_READY", NOT_JOINED),
        };
        tokio::spawn(connection.refuse(code, why.to_owned()));
    }

    fn hello(&self) -> Reply {
        Reply::Hello {
            version: VERSION,
            holder: self.id.clone(),
            grace_ms: millis(self.grace),
            resumes: true,
            features: FEATURES,
        }
    }

    /// The end of a connection proves nothing, so it releases nothing.
    fn disconnect(&mut self) -> Option<Connection> {
        (self.claim.1, self.told) = (None, None);
        self.reservations.stop_waiting();
        self.connection.take()
    }

    fn send(&mut self, reply: Reply) {
        if self.connection.as_ref().is_some_and(|connection| !connection.send(reply)) {
            self.disconnect();
        }
    }

    /// Hands everything over at once. Reservations stay until the membership has ended, so that their slots linger.
    fn abandon(&mut self, why: &str) {
        if self.assignments.len() > 0 {
            tracing::error!(shards = self.assignments.len(), "{why}; its shards are handed over without a flush");
        }
        self.give_up(Health::Gone);
        self.unfit = Some(why.to_owned());
        self.report_fitness();
        self.disconnect();
        self.assignments.clear();
        self.membership.leaving.set(()).ok();
    }

    /// The application has failed. The leader learns what it was loading, since one of those shards may be the cause.
    fn give_up(&mut self, health: Health) {
        let before = std::mem::replace(&mut self.health, health);
        if matches!(before, Health::Speaking | Health::Stalled) && self.shards().is_some() {
            let since = if health == Health::Silent { self.answered_at } else { Instant::now() }.into_std();
            self.failure = Some(Failure { loading: self.assignments.loading().map(ShardId).collect(), since });
        }
    }

    fn note(&mut self, callback: Callback) {
        if self.health != Health::Gone {
            self.assignments.note(Instant::now(), callback);
        }
    }

    fn read(&mut self, line: Option<Result<Request, String>>) {
        let reply = match (line, self.shards()) {
            (None, _) => return drop(self.disconnect()),
            (Some(Err(why)), _) => return self.refuse_line(why),
            (Some(Ok(Request::Hello(_))), _) => return self.refuse_line("type: only the first line is a hello".into()),
            (Some(Ok(Request::Claim(claim))), _) => return self.hear(*claim),
            (Some(Ok(Request::Settle(settle))), _) => return self.reservations.settle(settle),
            (Some(Ok(Request::Other(Numbered { line }))), _) => {
                Some(Reply::refusal(line, "INVALID_FIELD", "type: this holder does not know it"))
            }
            (Some(Ok(Request::Locate(locate))), Some(shards)) => Some(self.locate(shards, &locate)),
            (Some(Ok(Request::Reserve(reserve))), Some(shards)) => self.reservations.reserve(shards.quotas(), reserve),
            (Some(Ok(Request::Metrics(Numbered { line }))), Some(shards)) => {
                Some(Reply::Metrics { to: line, text: shards.metrics() })
            }
            (Some(Ok(Request::Reserve(reserve))), None) => Some(not_joined(reserve.line)),
            (Some(Ok(Request::Locate(Locate { line, .. }) | Request::Metrics(Numbered { line }))), None) => {
                Some(not_joined(line))
            }
        };
        reply.into_iter().for_each(|reply| self.send(reply));
    }

    fn refuse_line(&mut self, why: String) {
        tracing::warn!(why, "a line of the application is refused; its shards stay");
        self.disconnect().map(|connection| tokio::spawn(connection.refuse("BAD_LINE", why)));
    }

    fn hear(&mut self, claim: Claim) {
        if claim.seen > self.answers {
            return self.refuse_line(format!("seen: {} was not sent; the last answer is {}", claim.seen, self.answers));
        }
        // E3: a late or doubled claim changes nothing.
        if claim.line <= self.claim.0 && self.answers > 0 {
            return;
        }
        if self.is_silent() {
            tracing::info!("the application speaks again");
        }
        (self.health, self.claim) = (Health::Speaking, (claim.line, Some(Instant::now())));
        self.assignments.hear(&claim);
        self.reservations.hear(&claim);
        self.membership.objects.get().into_iter().for_each(Objects::note_claim);
        if claim.have.is_empty() {
            self.membership.holds_nothing.set(()).ok();
        }
        if claim.leave {
            self.membership.leaving.set(()).ok();
        }
        if let Some(membership) = self.shards().filter(|_| !claim.kinds.is_empty()).map(ShardsExt::membership) {
            claim.kinds.iter().for_each(|kind| membership.declare(kind));
        }
        if let Some((shards, text)) = self.shards().zip(claim.metrics) {
            shards.note_metrics(text);
        }
        self.unfit = claim.unfit;
    }

    fn locate(&self, shards: &Shards<Relay>, &Locate { line, shard }: &Locate) -> Reply {
        // Entering would count a call.
        let refusal = if self.assignments.owns(shard) { None } else { shards.enter_shard(shard).err() };
        let (reason, message) = match &refusal {
            Some(not_mine) => (not_mine.reason(), not_mine.to_string()),
            None => ("HANDOFF_IN_PROGRESS", format!("shard {shard} is loading here; try again")),
        };
        let parked = refusal.as_ref().is_some_and(NotMine::is_parked);
        let (owner, revision) = (shards.owner_of_shard(shard).map(Into::into), refusal.and_then(|it| it.revision()));
        Reply::Location { to: line, reason, message, owner, revision, parked }
    }

    /// Does what is due. Returns when to look again.
    fn act(&mut self) -> Instant {
        let now = Instant::now();
        self.assignments.expire(now);
        self.watch_silence(now);
        if let Some(shards) = self.shards().filter(|_| self.is_silent()) {
            self.reservations.expire(shards.quotas(), now - self.silent_at);
        }
        self.report_fitness();
        self.shards().inspect(|shards| shards.note_heartbeat(self.claim.0, self.stall_timeout));
        let status = Status {
            member: self.shards().map(Shards::id),
            shard_count: self.shards().map(Shards::shard_count),
            ready: self.shards().is_some_and(Shards::ready),
            settled: self.shards().is_some_and(Shards::settled),
            left: self.has_left,
            drop: self.membership.objects.get().and_then(Objects::last_drop),
        };
        let has_news =
            self.told.as_ref() != Some(&status) || (self.assignments.has_changed() && self.shards().is_some());
        match self.claim.1 {
            Some(read) if has_news || now >= self.next_beat => self.answer(now, read, status),
            Some(_) => return self.next_beat.min(now + TICK),
            None => {}
        }
        now + TICK
    }

    fn is_silent(&self) -> bool {
        matches!(self.health, Health::Stalled | Health::Silent)
    }

    /// W13: a silent application is reported only to a leader that grants. One that cannot store a move now would make it
    /// after the outage, when the application may be well again.
    fn watch_silence(&mut self, now: Instant) {
        let falls_silent = self.health == Health::Speaking && self.claim.1.is_none() && now >= self.silent_at;
        if !falls_silent && self.health != Health::Stalled {
            return;
        }
        let shards = self.assignments.len();
        let has_no_leader = |it: &Shards<Relay>| !it.valid_for().is_zero() && !it.has_leader();
        if shards == 0 || !self.shards().is_some_and(has_no_leader) {
            if !self.has_left {
                tracing::warn!(shards, "the application is silent; its shards go to others");
            }
            self.give_up(Health::Silent);
        } else if falls_silent {
            tracing::warn!(shards, "the application is silent; it keeps its shards while no leader grants");
            self.health = Health::Stalled;
        }
    }

    fn report_fitness(&self) {
        let silent = (self.health == Health::Silent).then_some("the application is silent");
        match (self.shards(), silent.or(self.unfit.as_deref())) {
            (Some(shards), Some(why)) if matches!(self.health, Health::Silent | Health::Gone) => {
                shards.failed_with(why, self.failure.clone());
            }
            (Some(shards), Some(why)) => shards.unfit(why),
            (Some(shards), None) => shards.fit(),
            (None, _) => {}
        }
    }

    /// Answers the latest claim. The application sent it before `read`, so it counts every time from no later than that.
    fn answer(&mut self, now: Instant, read: Instant, status: Status) {
        (self.answers, self.answered_at) = (self.answers + 1, now);
        let mut answer = Answer { answer: self.answers, to: self.claim.0, status, ..Answer::default() };
        if let Some(shards) = self.shards() {
            let left = shards.valid_for();
            let left = if self.is_debugging && !left.is_zero() { self.stall_timeout } else { left };
            self.assignments.tell(now, read, left, &mut answer);
        }
        let valid = Duration::from_millis(answer.valid_ms);
        answer.lost_reservations = self.reservations.lost();
        let beat = if valid.is_zero() { TICK } else { (valid / 12).clamp(SHORTEST_BEAT, LONGEST_BEAT) };
        // Near the end of a lease `valid` is too short to expect the next claim within it.
        self.silent_at = self.silent_at.max(read + valid).max(now + self.stall_timeout.min(LONGEST_BEAT));
        (self.claim.1, self.told, self.next_beat) = (None, Some(answer.status.clone()), now + beat);
        self.send(Reply::Shards(Box::new(answer)));
    }
}

fn not_joined(line: u64) -> Reply {
    let (message, retry_after_ms) = (NOT_JOINED.to_owned(), Some(millis(LONGEST_BEAT)));
    Reply::Error { to: Some(line), code: "SHARDING_NOT_READY", message, retry_after_ms }
}
