//! Worlds of followers whose hosts refuse shards, become unfit, or let go late. In all of them a sweep may take any time.

use super::{Budget, NONE, Opening, Pace, Scenario, WORLD};
use crate::host::Change;
use crate::mark::Mark;
use leasehold_model::ShardId;

const FOLLOWERS: Scenario = Scenario { followers: true, pace: Pace::Punctual, horizon: 1, ..WORLD };

const fn cannot_serve(at: usize, shard: u32) -> Opening {
    Opening::Host(at, Change::Ability(ShardId(shard)))
}

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "refusal",
        text: "one host refuses a shard or both do, or one can serve it after all",
        budget: Budget { ability_changes: 2, ..NONE },
        reach: &[Mark::Refused, Mark::LetGo, Mark::SecondOwner, Mark::Healed],
        ..FOLLOWERS
    },
    Scenario {
        name: "unfit",
        text: "hosts become unfit and fit again, and reports overtake each other",
        budget: Budget { fitness_changes: 2, ..NONE },
        reach: &[Mark::Unfit, Mark::LetGo, Mark::SecondOwner, Mark::Healed],
        ..FOLLOWERS
    },
    Scenario {
        name: "refusal and failover",
        text: "a host has refused one shard and may refuse the other, while a second manager takes over",
        shards: 2,
        managers: 2,
        opening: &[cannot_serve(1, 0)],
        budget: Budget { ability_changes: 1, manager_starts: 1, ..NONE },
        reach: &[Mark::Refused, Mark::RefusedByAll, Mark::TookOver, Mark::HeirGranted, Mark::Healed],
        ..FOLLOWERS
    },
    Scenario {
        name: "follower lapse",
        text: "a lease lapses and is revived while a write of the host is still in the network",
        executors: (1, 1),
        horizon: 4,
        messages: 2,
        budget: NONE,
        reach: &[Mark::Revived, Mark::Floor, Mark::Healed],
        ..FOLLOWERS
    },
    Scenario {
        name: "follower restart",
        text: "a follower dies and is started again, and the registration of an earlier life is still on its way",
        executors: (1, 1),
        horizon: 2,
        opening: &[Opening::LateRegistration(0)],
        budget: Budget { doubles: 1, executor_crashes: 1, executor_starts: 1, ..NONE },
        reach: &[Mark::NameKept, Mark::Healed],
        ..FOLLOWERS
    },
];
