//! Executors with real accounts around one leader, in virtual time. An answer and a write each take one step.

use super::*;
use crate::leader::world::{LEASE, executor, nothing};
use leasehold_model::leader::Effect;
use leasehold_model::lease::Allowance;
use leasehold_model::protocol::Renewal;
use leasehold_model::quota::account::{Account, Accounts, QuotaError, Receipt, Reserved, Ticket, WaitId};
use leasehold_model::quota::{QuotaGrant, QuotaReport};
use leasehold_model::{GrantSeq, Revision, Tick};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Member {
    accounts: Accounts,
    heard: Option<(ManagerId, GrantSeq)>,
    renew_at: Tick,
    /// The answer that is on its way.
    pub answer: Option<(Receipt, Option<QuotaGrant>)>,
    pub dead: bool,
    /// With how long each will run.
    pub waiting: BTreeMap<WaitId, Duration>,
    pub running: Vec<(Tick, Ticket)>,
    /// When each reservation was served, and its amount.
    pub served: Vec<(Tick, u64)>,
    pub refused: Vec<QuotaError>,
}

impl Member {
    pub fn account(&mut self) -> &mut Account {
        self.accounts.get_mut("api").unwrap()
    }

    fn begin(&mut self, now: Tick, ticket: Ticket, lasts: Duration) {
        self.served.push((now, ticket.amount));
        self.running.push((now.plus(lasts), ticket));
    }

    fn advance(&mut self, now: Tick) {
        if let Some((receipt, grant)) = self.answer.take() {
            self.heard = Some((receipt.manager, receipt.seq));
            self.accounts.hear(now, &receipt, grant.as_ref());
        }
        let Some(account) = self.accounts.get_mut("api") else { return };
        for (_, ticket) in self.running.extract_if(.., |(end, _)| *end <= now) {
            account.settle(now, ticket, ticket.amount);
        }
        account.advance(now);
        for (id, outcome) in account.take_decided() {
            let lasts = self.waiting.remove(&id).unwrap();
            match outcome {
                Ok(ticket) => self.begin(now, ticket, lasts),
                Err(error) => self.refused.push(error),
            }
        }
    }

    pub fn final_report(&mut self, now: Tick) -> QuotaReport {
        self.accounts.final_report(now)
    }

    /// The holder's retry after a lost answer.
    pub fn renew_soon(&mut self) {
        self.renew_at = Tick::ZERO;
    }
}

pub struct Fleet {
    pub w: World,
    pub members: Vec<Member>,
    pub step: Duration,
    /// Every renewal so far.
    pub renewals: Vec<Renewal>,
}

impl Fleet {
    pub fn new(definition: Definition, executors: u128, step: Duration) -> Self {
        let members = (0..executors).map(|_| Member::default()).collect();
        let mut fleet = Self { w: World::with_quota(definition, executors), members, step, renewals: Vec::new() };
        fleet.idle(step * 2);
        fleet
    }

    /// Returns whether it was served without waiting.
    pub fn reserve(&mut self, at: usize, amount: u64, lasts: Duration) -> bool {
        let (now, member) = (self.w.now, &mut self.members[at]);
        let outcome = member.account().reserve(now, amount).unwrap();
        match outcome {
            Reserved::Now(ticket) => member.begin(now, ticket, lasts),
            Reserved::Waiting(id) => _ = member.waiting.insert(id, lasts),
        }
        matches!(outcome, Reserved::Now(_))
    }

    /// Reserves single units until `backlog` of them wait.
    pub fn saturate(&mut self, at: usize, backlog: usize, lasts: Duration) {
        while self.members[at].waiting.len() < backlog {
            self.reserve(at, 1, lasts);
        }
    }

    pub fn idle(&mut self, span: Duration) {
        self.run(span, |_, _| {});
    }

    /// Calls `load` before each step, with the milliseconds since the start. Returns the units served at each executor.
    pub fn run(&mut self, span: Duration, mut load: impl FnMut(&mut Self, u128)) -> Vec<u64> {
        let (began, before) = (self.w.now, self.served());
        while self.w.now.since(began) < span {
            load(self, self.w.now.since(began).as_millis());
            self.advance();
        }
        self.served().iter().zip(before).map(|(after, before)| after - before).collect()
    }

    pub fn served(&self) -> Vec<u64> {
        self.members.iter().map(|it| it.served.iter().map(|(_, amount)| amount).sum()).collect()
    }

    fn advance(&mut self) {
        self.w.prompt = false;
        self.w.pass_time(self.step);
        if !self.w.commits.is_empty() {
            self.w.commit_together();
        }
        let hints = self.w.other.drain(..).filter_map(|it| if let Effect::Hint(push) = it { Some(push) } else { None });
        let pushed: Vec<_> = hints.chain(self.w.pushes.drain(..)).map(|push| push.executor).collect();
        for at in 0..self.members.len() {
            let (now, member) = (self.w.now, &mut self.members[at]);
            if !member.dead {
                let early = member.accounts.start_renewal(now);
                member.advance(now);
                if early
                    || member.accounts.start_renewal(now)
                    || member.renew_at <= now
                    || pushed.contains(&executor(at as u128 + 1))
                {
                    self.renew(at);
                }
            }
        }
    }

    fn renew(&mut self, at: usize) {
        let (now, member) = (self.w.now, &mut self.members[at]);
        let (manager, heard) = member.heard.unwrap_or((self.w.core.manager(), GrantSeq(0)));
        let mut renewal = self.w.renewal(at as u128 + 1, nothing(manager, Revision(0)), heard.0);
        renewal.quotas = Some(member.accounts.report(now));
        self.renewals.push(renewal.clone());
        let request = self.w.ask_to_renew(renewal);
        while self.w.confirms > 0 {
            self.w.confirm();
        }
        let Some(Reply::Granted(grant)) = self.w.replies.remove(&request) else { panic!("no grant") };
        let (manager, seq, expires, allowance) = (grant.set.manager, grant.seq, now.plus(LEASE), Allowance::default());
        let receipt = Receipt { manager, followed: true, seq, noted: now, expires, deadline: expires, allowance };
        (member.answer, member.renew_at) = (Some((receipt, grant.quotas)), now.plus(LEASE / 3));
    }

    /// No span of time has more than the burst and its refill. Tokens are one step on their way.
    pub fn assert_within_rate(&self) {
        let Limit::Rate { rate, burst } = self.w.quota().definition.limit else { return };
        let refill = |span: Duration| span.as_secs_f64() * rate.amount as f64 / rate.seconds() as f64;
        let mut served: Vec<_> = self.members.iter().flat_map(|it| it.served.clone()).collect();
        served.sort_unstable();
        let (mut used, mut last) = (0.0_f64, Tick::ZERO);
        for (at, amount) in served {
            (used, last) = ((used - refill(at.since(last))).max(0.0) + amount as f64, at);
            assert!(used <= burst as f64 + refill(self.step) + 1e-6, "{used} of a burst of {burst} at {at:?}");
        }
    }
}
