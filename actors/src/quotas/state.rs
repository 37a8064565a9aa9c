//! The accounts behind their lock, with their loans and the callers that wait. No caller's code runs under the lock.

use super::lane::{Lane, MAX_LOAN};
use super::metrics::Counters;
use crate::clock::SharedClock;
use leasehold_model::Tick;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::quota::ResourceName;
use leasehold_model::quota::account::{Account, Accounts, Loan, QuotaError, Ticket, WaitId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

/// The outcome of a reservation that waited.
pub(super) type Outcome = Result<Ticket, QuotaError>;

/// What handles, reservations and the keeper share.
pub(super) struct Shared {
    pub(super) clock: SharedClock,
    state: Mutex<State>,
    /// Wakes the keeper's timer when something is due before the time that it is set to.
    pub(super) timer: Notify,
    /// Wakes the callers that wait in `Reservation::lost`, when their slots may be lost earlier than they expect.
    pub(super) lease_changed: Notify,
    pub(super) counters: Counters,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) accounts: Accounts,
    users: BTreeMap<ResourceName, Users>,
    /// The time that the keeper's timer is set to.
    timer_at: Tick,
}

/// The loans that one account has made to lanes, and the callers that wait for its units.
#[derive(Default)]
pub(super) struct Users {
    loans: Vec<(Arc<Lane>, Loan)>,
    pub(super) waiting: BTreeMap<WaitId, oneshot::Sender<Outcome>>,
}

impl Users {
    /// Ends the loans that have run out, and those of the lanes that `which` picks.
    pub(super) fn recall(&mut self, now: Tick, account: &mut Account, which: impl Fn(&Arc<Lane>) -> bool) {
        for (lane, loan) in self.loans.extract_if(.., |(lane, loan)| now >= loan.until || which(lane)) {
            let (idle, in_use) = lane.drain();
            account.repay(now, loan, idle, in_use);
        }
    }

    /// Sends each reservation that the account has decided to its waiting caller.
    fn deliver(&mut self, account: &mut Account) {
        for (id, outcome) in account.take_decided() {
            let delivered = self.waiting.remove(&id).is_some_and(|caller| caller.send(outcome).is_ok());
            debug_assert!(delivered, "the caller of {id:?} left without giving up");
        }
    }
}

/// When `account` next needs the keeper: to serve a waiting caller, or to ask for an early renewal.
fn due_at(account: &Account, may_renew: bool) -> Tick {
    account.advance_at().min(if may_renew { account.renew_at() } else { Tick::NEVER })
}

impl State {
    /// Takes back the loan of `lane`, and runs `change` on its account. Then answers waiting callers, and gives the
    /// lane a new loan if the account can make one.
    pub(super) fn change<T>(
        &mut self,
        now: Tick,
        lane: &Arc<Lane>,
        change: impl FnOnce(&mut Account, &mut Users) -> T,
    ) -> T {
        let may_renew = self.accounts.may_renew(now);
        let account = self.accounts.get_mut(lane.name.as_str()).expect("an account is never dropped");
        let users = self.users.entry(lane.name.clone()).or_default();

        users.recall(now, account, |other| Arc::ptr_eq(other, lane));
        let result = change(account, users);
        users.deliver(account);

        if lane.kind == account.kind()
            && let Some(loan) = account.lend(now, MAX_LOAN)
        {
            lane.fill(loan);
            users.loans.push((Arc::clone(lane), loan));
        }

        let due = due_at(account, may_renew);
        if due < self.timer_at {
            self.timer_at = due;
            lane.shared.timer.notify_one();
        }

        result
    }

    /// Serves the waiters whose time has come. No loan needs to be taken back first, because an account with waiters
    /// has none.
    pub(super) fn advance(&mut self, now: Tick) {
        self.each_used(|account, users| {
            if account.advance_at() <= now {
                account.advance(now);
                users.deliver(account);
            }
        });
    }

    /// Sets the keeper's timer to the earliest time that an account needs, and returns that time.
    pub(super) fn arm(&mut self, now: Tick) -> Tick {
        let may_renew = self.accounts.may_renew(now);
        self.timer_at = self.accounts.iter_mut().map(|account| due_at(account, may_renew)).fold(Tick::NEVER, Tick::min);
        self.timer_at
    }

    fn each_used(&mut self, mut visit: impl FnMut(&mut Account, &mut Users)) {
        for (name, users) in &mut self.users {
            visit(self.accounts.get_mut(name.as_str()).expect("an account is never dropped"), users);
        }
    }
}

impl Shared {
    pub(super) fn new(clock: SharedClock) -> Self {
        Self {
            clock,
            state: Mutex::default(),
            timer: Notify::new(),
            lease_changed: Notify::new(),
            counters: Counters::default(),
        }
    }

    /// Reads the clock under the lock, so that the accounts never see time go back.
    pub(super) fn lock(&self) -> (MutexGuard<'_, State>, Tick) {
        let state = self.state.lock().unwrap_or_else(abort_or_recover);
        (state, self.clock.now())
    }

    /// Runs `change` with every loan repaid. Then answers waiting callers, and sets the keeper's timer.
    pub(super) fn change_all<T>(&self, change: impl FnOnce(&mut Accounts, Tick) -> T) -> T {
        let (mut state, now) = self.lock();
        state.each_used(|account, users| users.recall(now, account, |_| true));
        let result = change(&mut state.accounts, now);
        state.each_used(|account, users| users.deliver(account));

        let before = state.timer_at;
        if state.arm(now) < before {
            self.timer.notify_one();
        }
        result
    }
}
