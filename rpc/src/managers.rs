//! One client for several managers, of which at most one leads. It finds the leader, and remembers which manager to ask
//! next.
//!
//! The client knows the *configured* managers: a list, or one load balancer's address. It also knows at most one
//! *hint*: the address of a leader that a standby has named, if that is not among the configured ones. It keeps one
//! connection to each of these.
//!
//! | if a manager | then |
//! | --- | --- |
//! | answers, or refuses for a reason not listed here | the next call asks it again |
//! | names the leader (`NOT_LEADER`) | the same call asks that leader, up to [`MAX_REDIRECTS`] times |
//! | does not lead, and names no usable leader | its connection is dropped, and the same call asks the next manager |
//! | is not reached | its connection is dropped, it is *avoided*, and the same call asks the next manager |
//! | does not answer in time | its connection is dropped, it is avoided, and the next call asks the next manager |
//! | cannot confirm that it leads | the next call asks the next manager |
//!
//! While a manager is avoided, redirects to it are ignored. It is avoided for as long as the failed attempt took, and
//! at least for [`AVOIDED_LEAST`].
//!
//! Connections are dropped because the address may be a load balancer. A connection that was kept would lead to the
//! same standby for ever, while a new one may reach another manager.
//!
//! One call asks no manager twice, and all its attempts share one deadline. A call that may have been carried out is
//! not sent to another manager. The exception is a call that is safe to repeat, such as a read: it asks the next
//! manager after every failure in the table.
//!
//! Once [`Manager::list_managers`] has been answered, a call that reaches no configured manager tries the listed ones.
//! All clients with clones of one [`Dialer`] share that list.

mod calls;

use crate::channel::Dialer;
use crate::client::ManagerClient;
use crate::manager::Manager;
use crate::witness::ManagerDialer;
use leasehold_model::Address;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::protocol::Grant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The most redirects that one call follows. A redirect is a `NOT_LEADER` refusal that names the leader.
pub const MAX_REDIRECTS: usize = 2;
/// The least time for which a manager that has failed is avoided (1 s).
pub const AVOIDED_LEAST: Duration = Duration::from_secs(1);
/// How many failed managers are remembered.
const MAX_AVOIDED: usize = 8;

/// A way to one manager.
#[derive(Clone)]
enum Link {
    /// A manager over the network. Its client applies the deadline, because it can tell whether a late call was sent.
    Remote(Arc<ManagerClient>),
    /// Any other implementation, given to [`Managers::over`].
    Given(Arc<dyn Manager>),
}

impl Link {
    async fn ask<T, F>(&self, within: Duration, call: &(impl Fn(Arc<dyn Manager>) -> F + Sync)) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        match self {
            Self::Remote(client) => call(Arc::new(ManagerClient::clone(client).deadline(within))).await,
            Self::Given(manager) => timeout(within, call(Arc::clone(manager)))
                .await
                .unwrap_or_else(|_| Err(CallError::Unknown(format!("no answer within {within:?}")))),
        }
    }
}

/// A manager that is being asked.
#[derive(Clone)]
struct Asked {
    address: Address,
    link: Link,
    /// The number of the connection, which distinguishes it from a later connection to the same address.
    number: u64,
    began: Instant,
}

/// The managers that one call has asked so far.
#[derive(Default)]
struct Trail {
    asked: Vec<Address>,
    /// How many redirects the call has followed.
    followed: usize,
    has_reached_configured: bool,
}

/// What is remembered between calls.
#[derive(Default)]
struct State {
    /// The index of the configured manager that is asked when there is no hint.
    at: usize,
    /// The address of the presumed leader, if that is not a configured one.
    hint: Option<Address>,
    /// The leader that a standby named last. It is remembered so that it is logged once, and not with each call.
    named: Option<Address>,
    /// The open connections, each with its number.
    links: BTreeMap<Address, (u64, Link)>,
    /// How many connections were made. The latest has this number.
    dialled: u64,
    /// The managers that have failed, and until when each is avoided.
    avoided: BTreeMap<Address, Instant>,
}

/// A [`Manager`] that passes each call to the leader among several managers.
///
/// An address is dialled when it is first needed, on the runtime of the call that needs it.
pub struct Managers {
    configured: Vec<Address>,
    dial: Box<dyn Fn(&Address) -> Link + Send + Sync>,
    /// `None` unless the managers are reached over the network.
    dialer: Option<Arc<ManagerDialer>>,
    deadline: Duration,
    /// Whether callers may drop their calls at will. If not, a dropped call counts as a failure of its manager.
    cancellable: bool,
    state: Mutex<State>,
}

impl std::fmt::Debug for Managers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Managers").field("configured", &self.configured).finish_non_exhaustive()
    }
}

impl Managers {
    /// The managers at `addresses`, over the network.
    ///
    /// # Panics
    /// If `addresses` is empty. The configuration refuses that.
    #[must_use]
    pub fn dial(dialer: Dialer, addresses: &[Address]) -> Self {
        let dialer = Arc::new(ManagerDialer::new(dialer, addresses));
        Self {
            dialer: Some(Arc::clone(&dialer)),
            ..Self::new(
                addresses,
                Box::new(move |address| Link::Remote(ManagerClient::new(dialer.dial(address)).into())),
            )
        }
    }

    /// The managers at `addresses`, each reached in the way that `dial` gives.
    ///
    /// # Panics
    /// If `addresses` is empty. The configuration refuses that.
    #[must_use]
    pub fn over(addresses: &[Address], dial: impl Fn(&Address) -> Arc<dyn Manager> + Send + Sync + 'static) -> Self {
        Self::new(addresses, Box::new(move |address| Link::Given(dial(address))))
    }

    fn new(addresses: &[Address], dial: Box<dyn Fn(&Address) -> Link + Send + Sync>) -> Self {
        assert!(!addresses.is_empty(), "at least one manager");
        Self {
            configured: addresses.to_vec(),
            dial,
            dialer: None,
            deadline: Duration::from_secs(10),
            cancellable: false,
            state: Mutex::default(),
        }
    }

    /// The same client with another deadline for each call, however many managers it asks: 10 s by default.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// The same client for a caller that times each call itself, as the `LeaseHolder` does. If the caller drops a call,
    /// that counts as a failure of the manager to answer in time.
    #[must_use]
    pub const fn without_deadline(self) -> Self {
        self.deadline(Duration::MAX)
    }

    /// The same client for calls that wait at the manager, and whose callers may leave. A dropped call does not count
    /// as a failure of the manager.
    #[must_use]
    pub const fn cancellable(mut self) -> Self {
        self.cancellable = true;
        self
    }

    /// How many managers are configured.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.configured.len()
    }

    /// The manager that the next call asks first. After an answer, that is the leader.
    #[must_use]
    pub fn preferred(&self) -> Address {
        let state = self.state();
        state.hint.clone().unwrap_or_else(|| self.configured[state.at].clone())
    }

    /// Makes the next call ask another manager than [`Self::preferred`], and drops the connection to that one.
    pub fn pass_over(&self) {
        let mut state = self.state();
        let preferred = state.hint.clone().unwrap_or_else(|| self.configured[state.at].clone());
        state.links.remove(&preferred);
        self.move_on(&mut state, &preferred);
    }

    /// Tells the dialer of a grant, which names the witnesses.
    fn note(&self, grant: &Grant) {
        if let Some(dialer) = &self.dialer {
            dialer.note(grant);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(abort_or_recover)
    }

    /// The manager that a call asks next: the hint, or else the next configured one, leaving out those it has asked.
    /// That manager becomes the preferred one.
    fn next(&self, trail: &Trail) -> Option<Asked> {
        let mut state = self.state();
        if let Some(hint) = state.hint.clone()
            && !trail.asked.contains(&hint)
        {
            return Some(self.link(&mut state, hint));
        }

        let count = self.configured.len();
        let mut from_preferred = (state.at..state.at + count).map(|at| at % count);
        if let Some(at) = from_preferred.find(|at| !trail.asked.contains(&self.configured[*at])) {
            state.at = at;
            state.hint = None;
            return Some(self.link(&mut state, self.configured[at].clone()));
        }

        // If no configured manager was reached, try those that a leader has listed. This matters for an executor that
        // `up` has started. It is configured only with the manager of its own unit, and that unit may be killed.
        if trail.has_reached_configured {
            return None;
        }
        let listed = self.dialer.as_ref()?.listed_managers();
        let untried = listed.iter().filter(|it| !trail.asked.contains(it));
        let hint = untried.min_by_key(|it| state.avoided.get(it))?.clone();
        state.hint = Some(hint.clone());
        Some(self.link(&mut state, hint))
    }

    /// The connection to `address`, which is made if there is none. Connections to earlier hints are dropped then.
    fn link(&self, state: &mut State, address: Address) -> Asked {
        if !state.links.contains_key(&address) {
            state.dialled += 1;
            let hint = state.hint.clone();
            state.links.retain(|known, _| hint.as_ref() == Some(known) || self.configured.contains(known));
            state.links.insert(address.clone(), (state.dialled, (self.dial)(&address)));
        }
        let (number, link) = state.links[&address].clone();
        Asked { address, link, number, began: Instant::now() }
    }

    /// The leader that `refusal` names, if this call may ask it. It becomes the preferred manager.
    fn redirected(&self, refusal: &Refusal, trail: &mut Trail) -> Option<Asked> {
        let Refusal::NotLeader { leader: Some(leader) } = refusal else { return None };
        if trail.followed == MAX_REDIRECTS || trail.asked.contains(leader) {
            return None;
        }

        let mut state = self.state();
        let now = Instant::now();
        state.avoided.retain(|_, until| *until > now);
        if state.avoided.contains_key(leader) {
            return None;
        }

        match self.configured.iter().position(|configured| configured == leader) {
            Some(at) => {
                state.at = at;
                state.hint = None;
            }
            None => state.hint = Some(leader.clone()),
        }
        trail.followed += 1;

        if state.named.as_ref() != Some(leader) {
            tracing::info!(%leader, "another manager leads");
            state.named = Some(leader.clone());
        }
        Some(self.link(&mut state, leader.clone()))
    }

    /// Drops the connection to a manager that was of no use, so that the next call asks another. With `avoid`,
    /// redirects to that manager are also ignored for a while.
    fn gave_up(&self, asked: &Asked, avoid: bool) {
        let mut state = self.state();
        if state.links.get(&asked.address).is_some_and(|(number, _)| *number == asked.number) {
            state.links.remove(&asked.address);
        }

        if avoid {
            let until = Instant::now() + asked.began.elapsed().max(AVOIDED_LEAST);
            if state.avoided.len() >= MAX_AVOIDED {
                let soonest = state.avoided.iter().min_by_key(|(_, until)| **until).map(|(address, _)| address.clone());
                if let Some(soonest) = soonest {
                    state.avoided.remove(&soonest);
                }
            }
            state.avoided.insert(asked.address.clone(), until);
        }

        self.move_on(&mut state, &asked.address);
    }

    /// Prefers the manager after `from`, unless another call has moved on already.
    fn move_on(&self, state: &mut State, from: &Address) {
        match &state.hint {
            Some(hint) if hint == from => state.hint = None,
            None if self.configured[state.at] == *from => state.at = (state.at + 1) % self.configured.len(),
            Some(_) | None => {}
        }
    }

    /// Asks `manager`, and follows its redirects, all within the time `share`.
    async fn follow<T, F>(
        &self,
        mut manager: Asked,
        trail: &mut Trail,
        share: Duration,
        call: &(impl Fn(Arc<dyn Manager>) -> F + Sync),
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let began = Instant::now();
        loop {
            trail.asked.push(manager.address.clone());
            let within = share.saturating_sub(began.elapsed());
            let waiting = Waiting { managers: self, asked: if self.cancellable { None } else { Some(&manager) } };
            let answer = manager.link.ask(within, call).await;
            waiting.over();

            trail.has_reached_configured |=
                !matches!(answer, Err(CallError::Unreachable(_))) && self.configured.contains(&manager.address);

            match &answer {
                Err(CallError::Refused(refusal @ Refusal::NotLeader { .. })) => {
                    let Some(leader) = self.redirected(refusal, trail) else {
                        self.gave_up(&manager, false);
                        return answer;
                    };
                    manager = leader;
                    continue;
                }
                Err(CallError::Refused(Refusal::LeadershipUnconfirmed { .. })) => {
                    self.move_on(&mut self.state(), &manager.address);
                }
                Err(CallError::Unreachable(_) | CallError::Unknown(_)) => self.gave_up(&manager, true),
                Ok(_) | Err(CallError::Refused(_)) => {}
            }
            return answer;
        }
    }

    /// Asks one manager after the other, for as long as `goes_on` returns `true` for the failure. `shares` is the
    /// number of managers that the deadline is divided among. Each attempt gets an equal part of the time that remains.
    async fn in_turn<T, F>(
        &self,
        mut shares: usize,
        goes_on: impl Fn(&CallError) -> bool,
        call: impl Fn(Arc<dyn Manager>) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let began = Instant::now();
        let mut trail = Trail::default();
        let mut manager = self.next(&trail).expect("nobody was asked yet");
        let mut certificate_refused = None;

        loop {
            let share = self.deadline.saturating_sub(began.elapsed()) / u32::try_from(shares).unwrap_or(u32::MAX);
            let mut answer = self.follow(manager, &mut trail, share, &call).await;

            // Keep a refused certificate as the error. A standby's closed port must not hide why the
            // leader was not reached.
            if let Err(error @ CallError::Unreachable(_)) = &mut answer {
                if error.is_certificate_refused() {
                    certificate_refused = Some(error.clone());
                } else if let Some(earlier) = &certificate_refused {
                    error.clone_from(earlier);
                }
            }

            shares = shares.saturating_sub(1).max(1);
            if !answer.as_ref().is_err_and(&goes_on) || began.elapsed() >= self.deadline {
                return answer;
            }
            let Some(next) = self.next(&trail) else { return answer };
            manager = next;
        }
    }

    /// Makes a call that must run at most once. The next manager is asked only if the last one provably did nothing.
    async fn once<T, F>(&self, call: impl Fn(Arc<dyn Manager>) -> F + Sync) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        self.in_turn(1, did_nothing, call).await
    }

    /// Makes a call that is safe to repeat. Each manager may be asked in turn, and gets an even share
    /// of the remaining time.
    async fn of_all<T, F>(&self, call: impl Fn(Arc<dyn Manager>) -> F + Sync) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let all = self.configured.len() + usize::from(self.state().hint.is_some());
        self.in_turn(all, is_for_another, call).await
    }
}

/// Whether `error` proves that the call had no effect, and another manager may carry it out.
const fn did_nothing(error: &CallError) -> bool {
    match error {
        CallError::Unreachable(_) => true,
        CallError::Unknown(_) => false,
        CallError::Refused(refusal) => matches!(refusal, Refusal::NotLeader { .. }),
    }
}

/// Whether another manager may answer better.
const fn is_for_another(error: &CallError) -> bool {
    match error {
        CallError::Unreachable(_) | CallError::Unknown(_) => true,
        CallError::Refused(refusal) => {
            matches!(refusal, Refusal::NotLeader { .. } | Refusal::LeadershipUnconfirmed { .. })
        }
    }
}

/// Counts a call as a failure of its manager if the call is dropped before [`Self::over`].
struct Waiting<'a> {
    managers: &'a Managers,
    asked: Option<&'a Asked>,
}

impl Waiting<'_> {
    fn over(mut self) {
        self.asked = None;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(asked) = self.asked {
            self.managers.gave_up(asked, true);
        }
    }
}

#[cfg(test)]
mod tests;
