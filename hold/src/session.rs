//! The conversation with one application, over any number of connections.
//!
//! The application sends a claim after each answer, and the session answers the latest claim: at once if something has
//! changed, and otherwise after a *beat*. Each answer promises the shards for a time, and a beat is a twelfth of that
//! time. So claims are also the application's heartbeat. If none comes before the promised time is over, the
//! application is *silent*, and its shards go to others.

use crate::assignments::Assignments;
use crate::connection::Connection;
use crate::listener::{Greeted, Listener};
use crate::membership::Membership;
use crate::objects::Objects;
use crate::options::Options;
use crate::protocol::{Answer, Claim, FEATURES, Locate, Numbered, RELEASE, Reply, Request, Status, VERSION, millis};
use crate::relay::{Callback, Relay};
use crate::reservations::Reservations;
use crate::watch::Watch;
use crate::{Error, Mode};
use futures::FutureExt;
use futures::future::OptionFuture;
use leasehold_actors::extension::{BuilderExt, Failure, ShardsExt};
use leasehold_model::ShardId;
use leasehold_objects_storage::error::Facts;
use leasehold_objects_storage::strikes::Culprit;
use leasehold_rpc::platform::Platform;
use leasehold_shards::{NotMine, Shards};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) const NOT_JOINED: &str = "the holder has not joined the cluster yet";
const SHORTEST_BEAT: Duration = Duration::from_millis(5);
const LONGEST_BEAT: Duration = Duration::from_secs(1);
/// How often the session looks at promises and at the membership while nothing happens.
const TICK: Duration = Duration::from_millis(50);
/// After a stop signal, the holder leaves the cluster. It then waits this long for the application to close the
/// connection.
const LINGER: Duration = Duration::from_secs(10);
/// How long a hand-over waits for the unit to say how the application has ended, if that decides who is to blame.
const END_PATIENCE: Duration = Duration::from_millis(500);

/// Serves the application of `first` until it has left the cluster and closed its connection, or has ended.
pub(crate) async fn run(first: Greeted, listener: &mut Listener, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let Greeted { connection, hello, process } = first;
    let mut options = match Options::read(hello.options.into(), listener) {
        Ok(options) => options,
        Err(error) => return fail(Some(connection), error).await,
    };
    options.builder = options.builder.delegates_to_handler(hello.has_handler.unwrap_or(true));

    let membership = Membership::default();
    let (relay, mut callbacks) = mpsc::unbounded_channel();
    let mut session = Session::new(&membership, hello.application.clone(), &options);
    if hello.running_file {
        match Watch::create(listener.running_file(), process, options.stall_timeout) {
            Ok(watch) => session.watch = Some(watch),
            Err(error) => {
                tracing::warn!(%error, "no file beside the socket, so nothing names what blocks the application")
            }
        }
    }
    session.connect(connection);

    let mut left = pin!(membership.run(hello.application, process, options, Relay(relay)).fuse());
    let mut ended = pin!(OptionFuture::from(process.map(|pid| Platform::current().process_ended(pid).fuse())));
    let mut stop = pin!(stop.fuse());
    let mut stopped = false;
    let mut left_at = None::<Instant>;

    loop {
        if let Some(left_at) = left_at {
            let has_lingered = stopped && left_at.elapsed() >= LINGER;
            if session.connection.is_none() || has_lingered {
                return Ok(());
            }
        }

        let wake_at = session.act();
        tokio::select! {
            Some(()) = &mut ended => {
                let culprit = session.culprit_of_end().await;
                session.abandon("the application has ended", culprit);
            }
            Some(line) = OptionFuture::from(session.connection.as_mut().map(Connection::receive)) => session.read(line),
            Some(callback) = callbacks.recv() => {
                session.note(callback);
                // The callbacks that are queued already go into the same answer.
                for _ in 0..callbacks.len() {
                    if let Ok(callback) = callbacks.try_recv() {
                        session.note(callback);
                    }
                }
            }
            reply = session.reservations.next() => session.send(reply),
            greeted = listener.next() => session.greet(greeted, listener.mode),
            () = &mut stop => {
                stopped = true;
                membership.leaving.set(()).ok();
            }
            result = &mut left => match result {
                Ok(()) => {
                    session.has_left = true;
                    left_at = Some(Instant::now());
                    listener.membership_ended();
                }
                Err(error) => return fail(session.connection, error).await,
            },
            () = sleep_until(wake_at) => {}
        }
    }
}

/// Tells the application of `error`, if it is connected, and returns that error.
async fn fail(connection: Option<Connection>, error: Error) -> Result<(), Error> {
    let code = match &error {
        Error::InvalidOption(_) | Error::IdentityFile { .. } => "INVALID_OPTION",
        Error::Unreachable(_) => "UNREACHABLE",
        Error::Rejected(_) => "REJECTED",
        Error::Failed(_) | _ => "FAILED",
    };
    if let Some(connection) = connection {
        connection.refuse(code, error.to_string()).await;
    }
    Err(error)
}

/// Whether the application can be trusted with shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    /// Its claims arrive in time.
    Speaking,
    /// It is silent, but no leader could move its shards. They are kept in case it wakes.
    Stalled,
    /// It is silent, and that is reported to the leader.
    Silent,
    /// It has ended, or another has taken its place.
    Gone,
}

struct Session<'a> {
    membership: &'a Membership,
    /// The id of this holder. An application that reconnects checks it: its assignments are still valid only if it has
    /// reached the same holder.
    id: String,
    application: String,
    stall_timeout: Duration,
    is_debugging: bool,
    is_under_up: bool,
    grace: Duration,
    connection: Option<Connection>,
    assignments: Assignments,
    reservations: Reservations,
    /// `None` if the application does not say what it runs.
    watch: Option<Watch>,
    health: Health,
    /// Whether the present silence has cost shards, and no work has been struck for it yet.
    seeks_culprit: bool,
    /// What is known of the application's last failure.
    failure: Option<Failure>,
    /// Why the application must not hold shards. This is set if its last claim gave a reason, or if it has ended.
    unfit: Option<String>,
    /// The kinds of the latest claim, until they are declared. That needs a membership.
    kinds: BTreeSet<String>,
    has_left: bool,
    /// The line number of the latest claim.
    last_claim: u64,
    /// When that claim was read, if it has no answer yet.
    unanswered_since: Option<Instant>,
    /// The number of the last answer.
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
            is_under_up: options.is_under_up,
            grace: options.grace,
            connection: None,
            assignments: Assignments::new(options.grace, options.stall_timeout),
            reservations: Reservations::default(),
            watch: None,
            health: Health::Speaking,
            seeks_culprit: false,
            failure: None,
            unfit: None,
            kinds: BTreeSet::new(),
            has_left: false,
            last_claim: 0,
            unanswered_since: None,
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

    /// Takes a further connection of this session's application, and refuses that of any other.
    fn greet(&mut self, greeted: Greeted, mode: Mode) {
        let Greeted { connection, hello, .. } = greeted;
        if hello.application == self.application && !hello.is_of_worker() && self.health != Health::Gone {
            if hello.is_for_objects() {
                self.connect_objects(connection, (&hello).into());
            } else {
                self.connect(connection);
            }
            return;
        }

        if mode == Mode::Sidecar && self.health == Health::Silent && hello.channel.is_none() {
            self.abandon("another application has taken the place of a silent one", None);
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
            release: RELEASE,
            holder: self.id.clone(),
            grace_ms: millis(self.grace),
            resumes: true,
            features: FEATURES,
            running_file: self.watch.is_some(),
        }
    }

    /// Gives up the connection. That releases no shard, because the application may still be serving.
    fn disconnect(&mut self) -> Option<Connection> {
        self.unanswered_since = None;
        self.told = None;
        self.reservations.stop_waiting();
        self.connection.take()
    }

    fn send(&mut self, reply: Reply) {
        if let Some(connection) = &self.connection
            && !connection.send(reply)
        {
            self.disconnect();
        }
    }

    /// The work that has ended the application, if there is evidence.
    async fn culprit_of_end(&mut self) -> Option<Culprit> {
        let shards = self.shards()?;
        let watch = self.watch.as_mut()?;
        watch.look_at_end();

        // Only the unit can tell a crash from a kill. It is awaited only if that makes a difference.
        let end = if self.is_under_up && watch.has_suspect() {
            timeout(END_PATIENCE, shards.membership().end_by_unit()).await.ok()
        } else {
            None
        };
        watch.culprit_of_end(end)
    }

    /// Hands all shards over at once and leaves, because the application is gone.
    ///
    /// Reservations stay until the membership has ended, so that their slots are not given to others at once.
    fn abandon(&mut self, why: &str, culprit: Option<Culprit>) {
        if self.assignments.len() > 0 {
            tracing::error!(shards = self.assignments.len(), "{why}; its shards are handed over without a flush");
        }
        self.give_up(Health::Gone, culprit);
        self.unfit = Some(why.to_owned());
        self.report_fitness();
        self.disconnect();
        self.assignments.clear();
        self.membership.leaving.set(()).ok();
    }

    /// Notes that the application has failed. A `culprit` gets a strike. Without one, the leader is told what the
    /// application was loading, since one of those shards may be the cause.
    fn give_up(&mut self, health: Health, culprit: Option<Culprit>) {
        let before = std::mem::replace(&mut self.health, health);
        if self.shards().is_none() || !matches!(before, Health::Speaking | Health::Stalled) {
            return;
        }

        let mut loading = BTreeSet::from_iter(self.assignments.loading().map(ShardId));
        if culprit.is_some_and(|culprit| self.strike(culprit)) {
            loading.clear();
        }

        let since = if health == Health::Silent { self.answered_at } else { Instant::now() };
        self.failure = Some(Failure { loading, since: since.into_std() });
    }

    /// Returns whether the strike counts, which it does only if keys can be held.
    fn strike(&self, culprit: Culprit) -> bool {
        let (Some(shards), Some(objects)) = (self.shards(), self.membership.objects.get()) else { return false };
        if objects.holds_keys() {
            objects.strike(culprit, &shards.membership());
        }
        objects.holds_keys()
    }

    fn note(&mut self, callback: Callback) {
        if self.health != Health::Gone {
            self.assignments.note(Instant::now(), callback);
        }
    }

    /// Acts on what [`Connection::receive`] has returned.
    fn read(&mut self, line: Option<Result<Request, String>>) {
        match line {
            Some(Ok(request)) => self.serve(request),
            Some(Err(why)) => self.refuse_line(why),
            None => {
                if let Some(watch) = &mut self.watch {
                    watch.look_at_end();
                }
                self.disconnect();
            }
        }
    }

    fn serve(&mut self, request: Request) {
        match (request, self.shards()) {
            (Request::Hello(_), _) => self.refuse_line("type: only the first line is a hello".into()),
            (Request::Claim(claim), _) => self.hear(*claim),
            (Request::Settle(settle), _) => self.reservations.settle(settle),
            (Request::Other(Numbered { line }), _) => {
                self.send(Reply::refusal(line, "INVALID_FIELD", "type: this holder does not know it"));
            }
            (Request::Locate(locate), Some(shards)) => {
                let location = self.locate(shards, &locate);
                self.send(location);
            }
            (Request::Reserve(reserve), Some(shards)) => {
                if let Some(refusal) = self.reservations.reserve(shards.quotas(), reserve) {
                    self.send(refusal);
                }
            }
            (Request::Metrics(Numbered { line }), Some(shards)) => {
                self.send(Reply::Metrics { to: line, text: shards.metrics() });
            }
            (Request::Reserve(reserve), None) => self.send(not_joined(reserve.line)),
            (Request::Locate(Locate { line, .. }) | Request::Metrics(Numbered { line }), None) => {
                self.send(not_joined(line));
            }
        }
    }

    fn refuse_line(&mut self, why: String) {
        tracing::warn!(why, "a line of the application is refused; its shards stay");
        if let Some(connection) = self.disconnect() {
            tokio::spawn(connection.refuse("BAD_LINE", why));
        }
    }

    /// Applies a claim. [`act`](Self::act) answers it.
    fn hear(&mut self, claim: Claim) {
        if claim.seen > self.answers {
            return self.refuse_line(format!("seen: {} was not sent; the last answer is {}", claim.seen, self.answers));
        }
        // A late or repeated claim changes nothing.
        if claim.line <= self.last_claim && self.answers > 0 {
            return;
        }

        if self.is_silent() {
            tracing::info!("the application speaks again");
        }
        self.health = Health::Speaking;
        self.last_claim = claim.line;
        self.unanswered_since = Some(Instant::now());

        if let Some(watch) = &mut self.watch {
            watch.note_claim();
        }
        self.assignments.hear(&claim);
        self.reservations.hear(&claim);
        if let Some(objects) = self.membership.objects.get() {
            objects.note_claim();
        }
        if claim.have.is_empty() {
            self.membership.holds_nothing.set(()).ok();
        }
        if claim.leave {
            self.membership.leaving.set(()).ok();
        }

        if let Some(shards) = self.shards()
            && let Some(text) = claim.metrics
        {
            shards.note_metrics(text);
        }
        self.kinds = claim.kinds;
        self.unfit = claim.unfit;
    }

    /// Says why the application cannot serve a shard now, and who owns it.
    fn locate(&self, shards: &Shards<Relay>, request: &Locate) -> Reply {
        let Locate { line, shard } = *request;
        // Get the reason from the error of `enter_shard`. Skip that for a shard that is owned here, because a
        // successful entry would count as a call to the shard.
        let refusal = if self.assignments.owns(shard) { None } else { shards.enter_shard(shard).err() };
        let (reason, message) = match &refusal {
            Some(not_mine) => (not_mine.reason(), not_mine.to_string()),
            None => ("HANDOFF_IN_PROGRESS", format!("shard {shard} is loading here; try again")),
        };

        let parked = refusal.as_ref().is_some_and(NotMine::is_parked);
        let owner = shards.owner_of_shard(shard).map(Into::into);
        let revision = refusal.and_then(|it| it.revision());
        Reply::Location { to: line, reason, message, owner, revision, parked }
    }

    /// Does what is due, such as answering the latest claim. Returns when it must be called again.
    fn act(&mut self) -> Instant {
        let now = Instant::now();
        if let Some(watch) = &mut self.watch
            && self.unanswered_since.is_none()
            && self.health != Health::Gone
        {
            watch.look(now, now - self.answered_at);
        }
        self.assignments.expire(now);
        self.watch_silence(now);
        self.strike_late();
        if self.is_silent()
            && let Some(shards) = self.shards()
        {
            self.reservations.expire(shards.quotas(), now - self.silent_at);
        }

        self.report_fitness();
        if let Some(shards) = self.shards() {
            shards.note_heartbeat(self.last_claim, self.stall_timeout);
        }

        let status = Status {
            member: self.shards().map(Shards::id),
            shard_count: self.shards().map(Shards::shard_count),
            ready: self.shards().is_some_and(Shards::ready),
            settled: self.shards().is_some_and(Shards::settled),
            left: self.has_left,
            drop: self.membership.objects.get().and_then(Objects::last_drop),
            proof_keys: self.shards().and_then(ShardsExt::proof_keys),
        };
        let has_news =
            self.told.as_ref() != Some(&status) || (self.assignments.has_changed() && self.shards().is_some());
        match self.unanswered_since {
            Some(read) if has_news || now >= self.next_beat => self.answer(now, read, status),
            Some(_) => return self.next_beat.min(now + TICK),
            None => {}
        }
        now + TICK
    }

    fn is_silent(&self) -> bool {
        matches!(self.health, Health::Stalled | Health::Silent)
    }

    /// Notices that the application has fallen silent, and gives its shards up.
    ///
    /// While no leader grants leases, the application only counts as stalled. Reporting it would do harm. The leader
    /// could move the shards only after the outage, when the application may have recovered.
    fn watch_silence(&mut self, now: Instant) {
        let falls_silent = self.health == Health::Speaking && self.unanswered_since.is_none() && now >= self.silent_at;
        if !falls_silent && self.health != Health::Stalled {
            return;
        }

        let shards = self.assignments.len();
        let has_no_leader = |it: &Shards<Relay>| !it.valid_for().is_zero() && !it.has_leader();
        if shards == 0 || !self.shards().is_some_and(has_no_leader) {
            if !self.has_left {
                tracing::warn!(shards, "the application is silent; its shards go to others");
            }
            // A stall that costs no shard is no strike.
            let culprit = if shards > 0 { self.watch.as_ref().and_then(Watch::blocking_work) } else { None };
            self.seeks_culprit = shards > 0 && culprit.is_none();
            self.give_up(Health::Silent, culprit);
        } else if falls_silent {
            tracing::warn!(shards, "the application is silent; it keeps its shards while no leader grants");
            self.health = Health::Stalled;
        }
    }

    /// Strikes a step that has waited for a core during the stall, once it has run for long enough.
    fn strike_late(&mut self) {
        if self.health == Health::Silent
            && self.seeks_culprit
            && let Some(culprit) = self.watch.as_ref().and_then(Watch::blocking_work)
        {
            self.seeks_culprit = false;
            self.strike(culprit);
        }
    }

    /// Tells the library whether the application is fit to hold shards.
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

    /// Answers the latest claim, which was read at the time `read`.
    ///
    /// The application counts the promised time from before it sent the claim. So its own deadline is earlier than
    /// `read` plus the promised time.
    fn answer(&mut self, now: Instant, read: Instant, status: Status) {
        self.answers += 1;
        self.answered_at = now;

        let mut answer = Answer { answer: self.answers, to: self.last_claim, status, ..Answer::default() };
        if let Some(shards) = self.shards() {
            // The application listens once it hears that it has joined, and by then its unit must know the kinds.
            if !self.kinds.is_empty() {
                let membership = shards.membership();
                for kind in std::mem::take(&mut self.kinds) {
                    membership.declare(&kind);
                }
            }

            let left = shards.valid_for();
            let left = if self.is_debugging && !left.is_zero() { self.stall_timeout } else { left };
            self.assignments.tell(now, read, left, &mut answer);
        }
        answer.lost_reservations = self.reservations.lost();

        let valid = Duration::from_millis(answer.valid_ms);
        let beat = if valid.is_zero() { TICK } else { (valid / 12).clamp(SHORTEST_BEAT, LONGEST_BEAT) };
        self.next_beat = now + beat;
        // Near the end of a lease, `valid` may be too short for the next claim to arrive. So the application always
        // gets a minimum time before it counts as silent.
        self.silent_at = self.silent_at.max(read + valid).max(now + self.stall_timeout.min(LONGEST_BEAT));

        self.unanswered_since = None;
        self.told = Some(answer.status.clone());
        self.send(Reply::Shards(Box::new(answer)));
    }
}

fn not_joined(line: u64) -> Reply {
    Reply::Error {
        to: Some(line),
        code: "SHARDING_NOT_READY",
        message: NOT_JOINED.to_owned(),
        retry_after_ms: Some(millis(LONGEST_BEAT)),
        facts: Facts::default(),
    }
}
