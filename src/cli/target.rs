//! Sends the calls of commands such as `invoke` and `load` to their agents.
//!
//! The *target* of a command is either the owners themselves, found in the managers' routing table, or one gateway.
//! Either way a call is retried until its deadline, and a failure says whether the call may have run.

use super::config::ConfigOptions;
use super::wrong_port::{self, Wanted};
use super::{Exit, Failure, Signals};
use async_trait::async_trait;
use leasehold_config::{Configuration as _, ExecutorConfig};
use leasehold_gateway::router::policy::{self, Facts, Next, Outcome};
use leasehold_gateway::router::{
    self, ExecutorDialer, MayHaveRun, Request, Router, RouterError, RouterSettings, deleted, set_may_have_run,
};
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::{Barrier, CallError, Refusal};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{Address, AgentId};
use leasehold_rpc::batching::BatchingClient;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::AgentClient;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::managers::Managers;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The most managers that a command takes.
const ADDRESSES_MOST: usize = 16;

/// How long calls to a gateway must have failed before its address is checked for a wrong port. An earlier check could
/// mislead: while a gateway restarts, a proxy in front of it looks like a wrong port.
const WRONG_PORT_AFTER: Duration = Duration::from_secs(3);

/// How long an attempt under way may go on after a signal. This exceeds the connect timeout, so an attempt that cannot
/// connect is known not to have run.
const WAIT_AFTER_SIGNAL: Duration = Duration::from_millis(1500);
/// How often that wait checks whether the attempt has turned out not to have run.
const POLL_AFTER_SIGNAL: Duration = Duration::from_millis(10);

/// Which managers a command asks.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ManagerArgs {
    /// A manager to ask; may be given several times: they are asked in turn [default: those that the configuration names, or
    /// 127.0.0.1:7470]
    #[arg(long = "manager", value_name = "HOST:PORT", env = "LEASEHOLD_MANAGER", value_delimiter = ',')]
    managers: Vec<Address>,
}

impl ManagerArgs {
    /// The managers that the command line, or `LEASEHOLD_MANAGER`, names.
    ///
    /// # Errors
    /// Exit code 64 for too many.
    pub(super) fn told(&self) -> Result<&[Address], Failure> {
        if self.managers.len() <= ADDRESSES_MOST {
            return Ok(&self.managers);
        }
        Err(Failure::new(Exit::Usage, format!("--manager: at most {ADDRESSES_MOST} addresses are accepted")))
    }

    /// The managers of [`Self::told`], or else those that the configuration names.
    ///
    /// # Errors
    /// Exit code 64 for too many, 78 for a wrong configuration.
    pub(super) fn find(&self, binary: &'static str, options: &ConfigOptions) -> Result<Vec<Address>, Failure> {
        match self.told()? {
            [] => options.managers(binary),
            told => options.check_given(binary).map(|()| told.to_vec()),
        }
    }
}

/// The managers, as error messages name them.
pub(super) fn named(managers: &[Address]) -> String {
    format!("manager {}", managers.iter().map(Address::as_str).collect::<Vec<_>>().join(", "))
}

/// Whom to talk to.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct TargetArgs {
    #[command(flatten)]
    managers: ManagerArgs,
    /// Go through this gateway (gRPC) instead of routing here
    #[arg(long, value_name = "HOST:PORT", env = "LEASEHOLD_GATEWAY")]
    gateway: Option<Address>,
}

/// Why a call failed, in the form in which commands show and count it.
#[derive(Debug, Clone)]
pub struct CallFailure {
    /// The machine-readable reason.
    pub reason: &'static str,
    /// What to tell the person, and the exit code.
    pub failure: Failure,
}

/// A way to call agents.
#[derive(Clone)]
pub enum Target {
    /// This process routes the calls itself, by the routing table of these managers.
    Direct(router::Router, Vec<Address>),
    /// Through a gateway.
    Gateway(Arc<Through>),
}

impl TargetArgs {
    /// Prepares to call; nothing is dialled before the first call.
    ///
    /// # Errors
    /// As [`ManagerArgs::find`].
    pub(super) fn target(self, options: &ConfigOptions) -> Result<Target, Failure> {
        let dialer = options.dialer(ExecutorConfig::BINARY)?;
        Ok(match self.gateway {
            Some(gateway) => {
                options.check_given(ExecutorConfig::BINARY)?;
                let client = AgentClient::new(dialer.via_gateway().dial(&gateway));
                Target::Gateway(Arc::new(Through::new(client, At(gateway))))
            }
            None => Target::through(dialer, self.managers.find(ExecutorConfig::BINARY, options)?),
        })
    }
}

/// A router over the network.
pub(crate) fn router(dialer: Dialer, managers: &[Address], settings: RouterSettings) -> Router {
    Router::new(Managers::dial(dialer.clone(), managers), Arc::new(TcpExecutors(dialer)), settings)
}

struct TcpExecutors(Dialer);

impl ExecutorDialer for TcpExecutors {
    fn dial(&self, address: &Address) -> Result<Arc<dyn Invoker>, CallError> {
        Ok(Arc::new(BatchingClient::new(self.0.dial(address))))
    }
}

impl Target {
    /// Calls the owners that `managers` name. A gateway limits how many calls may wait for one owner, to keep room for
    /// other callers. A command has no other callers, so all of its calls may wait for the same owner.
    #[must_use]
    pub fn direct(managers: Vec<Address>) -> Self {
        Self::through(Dialer::tcp(), managers)
    }

    fn through(dialer: Dialer, managers: Vec<Address>) -> Self {
        let settings = RouterSettings::default();
        let settings = RouterSettings { waiting_most: settings.calls_most, ..settings };
        Self::Direct(router(dialer, &managers, settings), managers)
    }

    /// Runs `invocation`, with retries for the time `within`.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn call(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallFailure> {
        self.call_in_doubt(invocation, within, &MayHaveRun::default()).await
    }

    /// As [`Target::call`], for a caller that may stop waiting: `doubt` then says whether the call may have run.
    ///
    /// # Errors
    /// As [`Target::call`].
    pub async fn call_in_doubt(
        &self,
        invocation: Invocation,
        within: Duration,
        doubt: &MayHaveRun,
    ) -> Result<InvocationAnswer, CallFailure> {
        self.send(Request::invoke(invocation), within, doubt).await
    }

    /// Deletes `agent` within `within`; `doubt` says whether that may have happened, for a caller that stops waiting.
    ///
    /// # Errors
    /// As [`Target::call`].
    pub async fn delete(
        &self,
        agent: AgentId,
        within: Duration,
        doubt: &MayHaveRun,
    ) -> Result<DeletionAnswer, CallFailure> {
        self.send(Request::Delete(agent), within, doubt).await.map(deleted)
    }

    async fn send(
        &self,
        request: Request,
        within: Duration,
        doubt: &MayHaveRun,
    ) -> Result<InvocationAnswer, CallFailure> {
        let (router, managers) = match self {
            Self::Direct(router, managers) => (router, managers),
            Self::Gateway(gateway) => return gateway.send(request, within, doubt).await,
        };

        let answer = tokio::select! {
            biased;
            answer = router::send(router, request, within, doubt) => answer,
            // The managers refuse the certificate, so there is no routing table, and nothing was sent.
            error = router.certificate_refused() => {
                return Err(CallFailure { reason: error.reason(), failure: Failure::from(error).about(&named(managers)) });
            }
        };

        let no_table = || router.subscribe().borrow().is_none();
        match answer.map_err(router_failure) {
            Err(CallFailure { reason, failure }) if no_table() => {
                Err(CallFailure { reason, failure: wrong_port::explained(failure, managers, Wanted::Manager).await })
            }
            answer => answer,
        }
    }

    /// How often a call was repeated here, by reason.
    #[must_use]
    pub fn retries(&self) -> BTreeMap<&'static str, u64> {
        match self {
            Self::Direct(router, _) => router.metrics().retries(),
            Self::Gateway(gateway) => gateway.retries.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }
}

/// What [`until_signal`] tells the user about a call that a signal has interrupted.
pub(super) struct Interrupted {
    pub may_have_run: &'static str,
    pub has_not_run: &'static str,
}

/// Awaits `call` until a signal comes.
///
/// An attempt under way then gets [`WAIT_AFTER_SIGNAL`] to end, so that the user may learn its outcome. A later Ctrl-C
/// ends that wait.
///
/// # Errors
/// The call's own failure, or exit code 75 after a signal.
pub(super) async fn until_signal<T>(
    call: impl Future<Output = Result<T, CallFailure>>,
    signals: &mut Signals,
    doubt: &MayHaveRun,
    messages: Interrupted,
) -> Result<T, Failure> {
    let mut call = pin!(call);
    let signal = tokio::select! {
        answer = &mut call => return answer.map_err(|failed| failed.failure),
        signal = signals.recv() => signal,
    };

    let has_not_run = async {
        while doubt.may_have_run() {
            sleep(POLL_AFTER_SIGNAL).await;
        }
    };
    tokio::select! {
        biased;
        () = has_not_run => {}
        answer = &mut call => return answer.map_err(|failed| failed.failure),
        () = sleep(WAIT_AFTER_SIGNAL) => {}
        _ = signals.recv() => {}
    }

    let told = if doubt.may_have_run() { messages.may_have_run } else { messages.has_not_run };
    Err(Failure::new(Exit::TryAgain, format!("{signal}: stopped waiting; {told}")))
}

/// Turns the router's error into a message and an exit code.
fn router_failure(error: RouterError) -> CallFailure {
    let reason = error.reason();
    let mut text = error.to_string();
    if let RouterError::Refused { refusal: Refusal::BadCredential(_), attempts } = &error
        && attempts.tried.iter().any(|tried| tried.executor.is_some())
    {
        text.push_str("; an owner behind a tunnel also needs its gateway's route.token_file");
    }

    let answered = error.attempts().tried.iter().any(|tried| {
        tried.executor.is_some() && tried.answers.keys().any(|reason| !matches!(*reason, "UNREACHABLE" | "TIMED_OUT"))
    });
    let certificate_refused = error.attempts().last_barrier == Some(Barrier::Certificate);
    let exit = match &error {
        _ if error.attempts().may_have_run => Exit::TryAgain,
        RouterError::Refused { refusal, .. } => super::exit_for(refusal),
        RouterError::DeadlineExceeded { .. } if certificate_refused => Exit::NotPermitted,
        RouterError::DeadlineExceeded { .. } if answered => Exit::TryAgain,
        RouterError::DeadlineExceeded { .. } => Exit::NobodyAnswers,
    };
    CallFailure { reason, failure: Failure::new(exit, text) }
}

/// Marks the last attempt's `error` as an unknown outcome, because an earlier attempt may have run the call.
fn in_doubt(error: CallError) -> CallError {
    match error {
        CallError::Unknown(_) => error,
        CallError::Refused(_) | CallError::Unreachable(_) => {
            CallError::Unknown(format!("{error}; an earlier attempt may have run the call"))
        }
    }
}

/// The failure to report when something other than a gateway answers at the address. `there` describes what answers.
/// `reached` is true if an earlier attempt may have reached a real gateway, and so may have run the call.
fn elsewhere(there: &str, reached: bool) -> Failure {
    let failure = wrong_port::refused(there, Wanted::Gateway);
    if reached {
        Failure::new(Exit::TryAgain, format!("{failure}; an earlier attempt may have run the call"))
    } else {
        failure
    }
}

/// Checks what is at the gateway's address.
#[async_trait]
trait Look: Send + Sync {
    /// Describes what is there, if that is not a gateway.
    async fn look(&self) -> Option<String>;
}

struct At(Address);

#[async_trait]
impl Look for At {
    async fn look(&self) -> Option<String> {
        wrong_port::look(&self.0, Wanted::Gateway).await
    }
}

/// Calls agents through one gateway, which finds the owners. Failed attempts are retried under one idempotency key.
pub struct Through {
    gateway: Arc<dyn Invoker>,
    address: Box<dyn Look>,
    settings: RouterSettings,
    retries: Mutex<BTreeMap<&'static str, u64>>,
}

impl Through {
    fn new(gateway: impl Invoker, address: impl Look + 'static) -> Self {
        Self {
            gateway: Arc::new(gateway),
            address: Box::new(address),
            settings: RouterSettings::default(),
            retries: Mutex::default(),
        }
    }

    async fn send(
        &self,
        request: Request,
        within: Duration,
        doubt: &MayHaveRun,
    ) -> Result<InvocationAnswer, CallFailure> {
        let began = Instant::now();
        let deadline = began + within;
        let mut tries = 0_u32;
        let mut may_have_run = false;
        // A wrong port gives the same error each time. If two errors differ, one attempt may have reached a gateway.
        let mut last_unknown = None;
        let mut reached = false;

        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            set_may_have_run(doubt, true);
            let answer = timeout(remaining, request.clone().send(&*self.gateway, remaining)).await;
            let error = match answer {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => CallError::Unknown(format!("no answer within {}", humantime::format_duration(within))),
            };

            let outcome = match &error {
                CallError::Refused(refusal) => Outcome::Refused(refusal.clone()),
                CallError::Unreachable(why) => Outcome::Unreachable(why.clone()),
                CallError::Unknown(why) => Outcome::Unknown(why.clone()),
            };
            may_have_run = outcome.may_have_run() || (may_have_run && !outcome.settles());
            set_may_have_run(doubt, may_have_run);
            if let CallError::Unknown(why) = &error {
                reached |= last_unknown.replace(why.clone()).is_some_and(|before| before != *why);
            }

            let wait = if error.is_certificate_refused() { None } else { self.pause(&outcome, tries, deadline) };
            let Some(wait) = wait else {
                let error = if may_have_run { in_doubt(error) } else { error };
                return Err(self.failed(error, deadline, reached).await);
            };
            if outcome.may_have_run()
                && began.elapsed() >= WRONG_PORT_AFTER
                && let Some(there) = self.address.look().await
            {
                return Err(CallFailure { reason: error.reason(), failure: elsewhere(&there, reached) });
            }

            *self.retries.lock().unwrap_or_else(PoisonError::into_inner).entry(outcome.reason()).or_default() += 1;
            tries = tries.saturating_add(1);
            sleep(wait).await;
        }
    }

    /// How long to wait before the next attempt, or `None` if there is to be none.
    fn pause(&self, outcome: &Outcome, tries: u32, deadline: Instant) -> Option<Duration> {
        let least = match policy::decide(outcome, Facts { keyed: true, asked: None, hints: policy::MAX_HINTS }).next {
            Next::Wait(least) => least,
            Next::FollowHint | Next::GiveUp => return None,
        };
        let RouterSettings { back_off_first: first, back_off_most: most, .. } = self.settings;
        let wish = policy::back_off(tries, first, most, rand::random()).max(least);
        policy::pause(wish, deadline.saturating_duration_since(Instant::now()), first)
    }

    async fn failed(&self, error: CallError, deadline: Instant, reached: bool) -> CallFailure {
        let reason = error.reason();
        if let CallError::Refused(Refusal::BadCredential(_)) = error {
            let why = "credentials were refused; check route.token_file and tls.cert_file here, and the gateway's log";
            return CallFailure { reason, failure: Failure::new(Exit::NotPermitted, why) };
        }

        // An unknown outcome before the deadline is no timeout, so something has answered unexpectedly. The address may
        // lead to a wrong port.
        let is_strange = matches!(error, CallError::Unknown(_)) && Instant::now() < deadline;
        let there = if is_strange { self.address.look().await } else { None };
        let failure = there.map_or_else(|| error.into(), |there| elsewhere(&there, reached));
        CallFailure { reason, failure }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_gateway::router::Attempts;
    use leasehold_model::error::Refusal;
    use leasehold_model::{AgentId, ExecutorName, ShardEpoch, ShardId};

    struct Script(Mutex<Vec<CallError>>, Arc<Mutex<Vec<String>>>);

    #[async_trait]
    impl Invoker for Script {
        async fn invoke(&self, invocation: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
            self.1.lock().unwrap().push(invocation.idempotency_key.unwrap());
            match self.0.lock().unwrap().pop() {
                Some(error) => Err(error),
                None => Ok(InvocationAnswer {
                    payload: b"1".to_vec(),
                    shard: ShardId(0),
                    epoch: ShardEpoch::new(1).unwrap(),
                    executor: ExecutorName::new("e").unwrap(),
                    replayed: false,
                }),
            }
        }
    }

    /// Finds at the address what it is given.
    struct There(Option<&'static str>);

    #[async_trait]
    impl Look for There {
        async fn look(&self) -> Option<String> {
            self.0.map(str::to_owned)
        }
    }

    const WITHIN: Duration = Duration::from_secs(5);

    #[test]
    fn a_call_that_may_have_run_ends_with_75_and_one_that_nobody_heard_with_69() {
        for (may_have_run, exit) in [(true, Exit::TryAgain), (false, Exit::NobodyAnswers)] {
            let attempts = Attempts { may_have_run, ..Attempts::default() };
            let agent = AgentId::new("counter/a").unwrap();
            let error = RouterError::DeadlineExceeded { agent, shard: None, within: WITHIN, attempts };
            assert_eq!(router_failure(error).failure.exit, exit);
        }
    }

    fn through(errors: Vec<CallError>, there: Option<&'static str>) -> (Through, Arc<Mutex<Vec<String>>>) {
        let keys = Arc::new(Mutex::new(Vec::new()));
        (Through::new(Script(Mutex::new(errors), Arc::clone(&keys)), There(there)), keys)
    }

    fn call() -> Invocation {
        let agent = AgentId::new("counter/a").unwrap();
        Invocation { agent, method: "add".into(), payload: Vec::new(), idempotency_key: None }
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_that_restarts_is_retried_under_one_key() {
        let errors = vec![CallError::Unknown("reset".into()), CallError::unreachable("refused")];
        let (through, keys) = through(errors, None);
        through.send(Request::invoke(call()), WITHIN, &MayHaveRun::default()).await.unwrap();
        let keys = keys.lock().unwrap();
        assert_eq!((keys.len(), keys.iter().all(|key| *key == keys[0])), (3, true));
        assert_eq!(*through.retries.lock().unwrap(), BTreeMap::from([("OUTCOME_UNKNOWN", 1), ("UNREACHABLE", 1)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_after_an_attempt_that_may_have_run_is_no_refusal() {
        let unknown = CallError::from(Refusal::UnknownMethod { what: "counter/jump".into() });
        let (through, _) = through(vec![unknown, CallError::Unknown("reset".into())], None);
        let failed = through.send(Request::invoke(call()), WITHIN, &MayHaveRun::default()).await.unwrap_err();
        assert_eq!((failed.reason, failed.failure.exit), ("OUTCOME_UNKNOWN", Exit::TryAgain));
        assert!(failed.failure.message.contains("may have run"), "{}", failed.failure);
    }

    #[tokio::test(start_paused = true)]
    async fn what_the_gateway_refuses_for_good_is_not_repeated() {
        let refusal = Refusal::InvocationRejected { why: "no".into() };
        let (through, keys) = through(vec![refusal.clone().into()], Some("never looked at"));
        let failed = through.send(Request::invoke(call()), WITHIN, &MayHaveRun::default()).await.unwrap_err();
        assert_eq!((failed.reason, failed.failure), (refusal.reason(), CallError::from(refusal).into()));
        assert_eq!(keys.lock().unwrap().len(), 1);
    }

    /// A proxy answers so for a moment, while its gateway restarts; a wrong port does for ever.
    #[tokio::test(start_paused = true)]
    async fn a_port_that_is_no_gateways_is_given_up_and_named_once_it_has_lasted() {
        let odd = CallError::Unknown("invalid compression flag: 123".into());
        let (through, _) = through(vec![odd.clone(); 1_000], Some("x:1 is not a gateway's gRPC port"));
        let began = Instant::now();
        let failed = through
            .send(Request::invoke(call()), Duration::from_secs(30), &MayHaveRun::default())
            .await
            .unwrap_err()
            .failure;
        assert_eq!(failed.exit, Exit::NobodyAnswers);
        assert!(failed.message.starts_with("x:1 is not a gateway's gRPC port; give --gateway"), "{failed}");
        assert!((WRONG_PORT_AFTER..2 * WRONG_PORT_AFTER).contains(&began.elapsed()), "{:?}", began.elapsed());
    }

    /// While a gateway is replaced, some proxies answer 404 in its place.
    #[tokio::test(start_paused = true)]
    async fn a_call_that_may_have_run_stays_in_doubt_when_something_else_answers_there_afterwards() {
        let odd = CallError::Unknown("the other end does not know this call".into());
        let errors = [vec![odd; 1_000], vec![CallError::Unknown("reset".into())]].concat();
        let (through, _) = through(errors, Some("x:1 is not a gateway's gRPC port"));
        let failed = through.send(Request::invoke(call()), WITHIN, &MayHaveRun::default()).await.unwrap_err().failure;
        assert_eq!(failed.exit, Exit::TryAgain, "{failed}");
        assert!(failed.message.contains("may have run") && failed.message.contains("x:1 is not"), "{failed}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_reached_nobody_has_surely_not_run_and_one_without_an_answer_may_have() {
        let down = || CallError::unreachable("refused");
        for (errors, may_have_run) in [
            (vec![down(); 1_000], false),
            ([vec![down(); 1_000], vec![CallError::Unknown("reset".into())]].concat(), true),
        ] {
            let ((through, _), doubt) = (through(errors, None), MayHaveRun::default());
            let waited = timeout(Duration::from_secs(1), through.send(Request::invoke(call()), WITHIN, &doubt)).await;
            assert!(waited.is_err());
            assert_eq!(doubt.may_have_run(), may_have_run);
        }
    }
}
