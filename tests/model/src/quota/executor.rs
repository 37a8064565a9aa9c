//! An executor process: the shipped holder and accounts, and the work that reserves from them.

use super::action::Delivery;
use super::cluster::{Cluster, Message, NAME};
use super::observer::Spender;
use crate::executor::{life, new_holder};
use crate::mark::Mark;
use leasehold_model::error::CallError;
use leasehold_model::holder::{Attempt, Effect, Event, Holder, Request};
use leasehold_model::protocol::Grant;
use leasehold_model::quota::Kind;
use leasehold_model::quota::account::{Account, Accounts, Reserved, Ticket};
use leasehold_model::{ExecutorId, Tick};
use std::collections::VecDeque;

/// No more is reserved while this much waits at a process.
const MAX_WAITING: u64 = 3;

#[derive(Debug, Clone, Hash)]
pub struct Process {
    pub holder: Holder,
    accounts: Accounts,
    call: Option<Attempt>,
    /// When its lease ends or ended, by what its fence was told.
    pub lease_end: Tick,
    /// Open reservations of slots or capacity, oldest first.
    pub open: Vec<(Ticket, Spender)>,
}

impl Process {
    pub fn account(&self) -> Option<&Account> {
        self.accounts.get(NAME.as_str())
    }

    pub fn may_reserve(&self, now: Tick) -> bool {
        self.account().is_some_and(|account| account.usage(now).demand.total < MAX_WAITING)
    }
}

impl Cluster {
    pub fn start_process(&mut self, at: usize, name: usize, delivery: Delivery) {
        self.lives += 1;
        let holder = new_holder(format!("executor-{name}"), at, ExecutorId::from_u128(self.lives.into()), true);
        self.processes[at] = Some(Process {
            holder,
            accounts: Accounts::default(),
            call: None,
            lease_end: Tick::ZERO,
            open: Vec::new(),
        });
        self.tell_holder(at, Event::Started { seed: 0 }, None, delivery);
    }

    pub fn renew(&mut self, at: usize, delivery: Delivery) {
        if let Some(attempt) = self.processes[at].as_ref().and_then(|process| process.call) {
            self.hear(at, attempt, Err(CallError::Unknown("no answer".to_owned())));
        }
        self.tell_holder(at, Event::RenewNow, None, delivery);
    }

    pub fn hear(&mut self, at: usize, attempt: Attempt, result: Result<Option<Grant>, CallError>) {
        let Some(process) = &mut self.processes[at] else { return };
        process.call.take_if(|call| *call == attempt);
        let event = match result.clone().transpose() {
            Some(result) => Event::Answered { attempt, result },
            None => Event::Deregistered { attempt, result: Ok(()) },
        };
        self.tell_holder(at, event, Some(attempt).zip(result.ok().flatten()), Delivery::Prompt);
    }

    /// Does what the `LeaseHolder` actor does with an event. Its host gains and lets go of shards at once.
    pub fn tell_holder(&mut self, at: usize, event: Event, mut granted: Option<(Attempt, Grant)>, delivery: Delivery) {
        let Some(mut process) = self.processes[at].take() else { return };
        let (now, mut events) = (self.now(), VecDeque::from([event]));
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            process.holder.step(now, event, &mut effects);
            if let Some((attempt, granted)) = granted.take()
                && let Some(receipt) = process.holder.receipt(attempt, &granted)
            {
                process.accounts.hear(now, &receipt, granted.quotas.as_ref());
            }
            for effect in effects {
                match effect {
                    Effect::Call { attempt, request, .. } => {
                        let report = match request {
                            Request::Register(..) => None,
                            Request::Renew(..) => Some(process.accounts.report(now)),
                            Request::Deregister(_) => Some(process.accounts.final_report(now)),
                        };
                        process.call = Some(attempt);
                        self.send(Message::Request(at, attempt, Box::new(request), report), delivery);
                    }
                    Effect::ArmFence(deadline) => process.lease_end = deadline,
                    Effect::CloseFence => {
                        process.lease_end = process.lease_end.min(now);
                        if process.holder.deadline() <= now {
                            process.accounts.set_deadline(now, Tick::ZERO);
                        }
                    }
                    Effect::AskIdentity => {
                        self.lives += 1;
                        process.accounts.begin_life(now);
                        events.push_back(Event::NewIdentity(life(ExecutorId::from_u128(self.lives.into()))));
                    }
                    Effect::Sweep { id, .. } => events.push_back(Event::Swept(id)),
                    Effect::Recover { id, .. } => events.push_back(Event::Recovered(id)),
                    Effect::Exit(_) => return,
                    Effect::AskWitness { call, request, .. } => events.push_back(self.ask_witness(call, &request)),
                    Effect::Extended(deadline) => {
                        self.marks.add(Mark::Extended);
                        process.accounts.set_deadline(now, deadline);
                    }
                    Effect::CancelCall
                    | Effect::Arm { .. }
                    | Effect::SizeFence(_)
                    | Effect::OpenShard(..)
                    | Effect::CloseShard(_)
                    | Effect::Lost { .. }
                    | Effect::AnswerPush { .. }
                    | Effect::Note(_) => {}
                }
            }
        }
        self.processes[at] = Some(process);
    }

    pub fn reserve(&mut self, at: usize, amount: u64) {
        let now = self.now();
        while let Some(process) = &mut self.processes[at]
            && let Ok(account) = process.accounts.find(now, NAME.as_str())
            && let Ok(Reserved::Now(ticket)) = account.reserve(now, amount)
        {
            self.begin_work(at, ticket);
            if self.full.limit.kind() != Kind::Rate || self.breach.is_some() {
                break;
            }
        }
    }

    fn begin_work(&mut self, at: usize, ticket: Ticket) {
        let spender = self.observe_admission(at, ticket.amount);
        self.processes[at].as_mut().expect("it has reserved").open.push((ticket, spender));
        if self.full.limit.kind() == Kind::Rate {
            self.settle(at, true);
        }
    }

    /// Ends the oldest reservation.
    pub fn settle(&mut self, at: usize, used: bool) {
        let (now, process) = (self.now(), self.processes[at].as_mut().expect("it has reserved"));
        let (ticket, spender) = process.open.remove(0);
        let account = process.accounts.get_mut(NAME.as_str()).expect("it has reserved");
        account.settle(now, ticket, if used { ticket.amount } else { 0 });
        if !used {
            self.observer.cancel(spender, ticket.amount);
        }
    }

    /// Stops the work that has lost its slots, and begins the work that was served.
    pub fn advance_processes(&mut self) {
        let now = self.now();
        for at in 0..self.processes.len() {
            let Some(Process { accounts, open, .. }) = &mut self.processes[at] else { continue };
            let Some(account) = accounts.get_mut(NAME.as_str()) else { continue };
            account.advance(now);
            open.retain(|(ticket, _)| {
                let lost = account.kind() == Kind::Concurrency && account.held_until(*ticket) <= now;
                if lost {
                    account.settle(now, *ticket, 0);
                }
                !lost
            });
            for ticket in account.take_decided().into_iter().filter_map(|(_, served)| served.ok()) {
                self.begin_work(at, ticket);
            }
        }
    }
}
