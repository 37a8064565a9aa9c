//! What callers and faults do, at random.

use super::cell::{Order, TIMERS};
use super::tasks::{NAMES, Plan};
use crate::tests::cluster::network::Mishap;
use crate::tests::cluster::{Departure, SHARDS};
use leasehold_persistence::objects::Fault;
use quickcheck::{Arbitrary, Gen};

pub const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Debug, Clone)]
pub enum Step {
    /// An executor begins these calls at once. With `is_keyed`, one whose outcome is unknown is made again under its key.
    Call {
        from: usize,
        key: &'static str,
        orders: Vec<Order>,
        is_keyed: bool,
        timeout_ms: u64,
    },
    Wait {
        ms: u64,
    },
    /// The shard goes to the other executor.
    Move {
        shard: u32,
        how: Departure,
    },
    /// The executor is replaced, and what it had in memory is gone.
    Crash {
        executor: usize,
    },
    /// Its open runs end without an answer, as when an application loses its holder.
    CrashRunner {
        executor: usize,
    },
    /// The executor is replaced in order.
    Stop {
        executor: usize,
    },
    /// Rows of that shard's partition cannot be deleted after their messages have taken effect.
    FailDiscards {
        shard: u32,
        batches: u32,
    },
    FailCommit {
        shard: u32,
        fault: Fault,
        hides_outcome: bool,
    },
    LandLateCommits,
    FailRequest(Mishap),
    LandLateRequests,
}

fn one_of<T: Clone>(g: &mut Gen, all: &[T]) -> T {
    g.choose(all).unwrap().clone()
}

/// The longest pause outlasts a lease.
fn plan(g: &mut Gen) -> Plan {
    let (calls, pause_ms) = one_of(g, &[(0, 0), (0, 0), (1, 0), (3, 1), (8, 20), (8, 300), (8, 300), (1, 70_000)]);
    Plan { calls, pause_ms, failures: one_of(g, &[0, 0, 0, 1, 2]), then_fails_once: bool::arbitrary(g) }
}

fn order(g: &mut Gen) -> Order {
    match u8::arbitrary(g) % 23 {
        0..=1 => Order::Note,
        2..=4 => Order::FailOnce,
        5..=7 => Order::Send {
            to: one_of(g, &KEYS).into(),
            count: one_of(g, &[1, 3]),
            fails_once: one_of(g, &[true, false, false]),
        },
        8..=10 => Order::Set { name: one_of(g, &TIMERS).into(), after_ms: one_of(g, &[0, 100, 300, 2000]) },
        11..=12 => Order::Cancel { name: one_of(g, &TIMERS).into() },
        13..=14 => Order::Linger { ms: one_of(g, &[5, 400, 1500]) },
        15..=19 => Order::Start { name: one_of(g, &NAMES).into(), after_ms: one_of(g, &[0, 0, 0, 300]), plan: plan(g) },
        20..=21 => Order::Cancel { name: one_of(g, &NAMES).into() },
        _ => Order::Delete,
    }
}

impl Arbitrary for Step {
    fn arbitrary(g: &mut Gen) -> Self {
        let (executor, shard) = (one_of(g, &[0, 1]), u32::arbitrary(g) % SHARDS);
        match u8::arbitrary(g) % 33 {
            0..=12 => Self::Call {
                from: executor,
                key: one_of(g, &KEYS),
                orders: (0..one_of(g, &[1, 1, 2, 5])).map(|_| order(g)).collect(),
                is_keyed: one_of(g, &[true, false, false]),
                timeout_ms: one_of(g, &[200, 5000, 5000]),
            },
            13..=17 => Self::Wait { ms: one_of(g, &[1, 20, 300, 1500]) },
            18..=19 => {
                Self::Move { shard, how: one_of(g, &[Departure::HandedOver, Departure::Lost, Departure::Unnoticed]) }
            }
            20 => one_of(g, &[Self::Crash { executor }, Self::CrashRunner { executor }, Self::Stop { executor }]),
            21..=23 => Self::FailCommit {
                shard,
                fault: one_of(g, &[Fault::AnswerLost, Fault::Delayed]),
                hides_outcome: bool::arbitrary(g),
            },
            24 => Self::LandLateCommits,
            25..=29 => Self::FailRequest(one_of(g, &[Mishap::NotSent, Mishap::AnswerLost, Mishap::Late, Mishap::Late])),
            30 => Self::FailDiscards { shard, batches: one_of(g, &[1, 3]) },
            _ => Self::LandLateRequests,
        }
    }
}
