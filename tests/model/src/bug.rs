//! Bugs to plant: what the checker must find, so that its silence about the shipped protocol means something.
//!
//! Most sit in what carries the shipped functions: what an executor's shell notes, what a store compares, what a manager is told.
//! The others are patches to the shipped functions, in `tests/bugs`. They are on in a patched build if `LEASEHOLD_BUG` names them.

use crate::truth::Rule;

macro_rules! bugs {
    ($($bug:ident, $scenario:literal, $rule:ident => $text:literal,)*) => {
        /// A bug that can be planted.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $(#[doc = $text] $bug,)*
        }

        impl Bug {
            /// Every bug.
            pub const ALL: &'static [Self] = &[$(Self::$bug,)*];

            /// As a sentence.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$bug => $text,)*
                }
            }

            /// The scenario that is to find it.
            #[must_use]
            pub const fn scenario(self) -> &'static str {
                match self {
                    $(Self::$bug => $scenario,)*
                }
            }

            /// The invariant that it breaks first.
            #[must_use]
            pub const fn breaks(self) -> Rule {
                match self {
                    $(Self::$bug => Rule::$rule,)*
                }
            }

            /// The bug of this name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|bug| format!("{bug:?}") == name)
            }
        }
    };
}

bugs! {
    AnchorsAtReceipt, "lone", S5 => "a lease is counted from when its grant was heard, not from before it was asked for (R2)",
    PushExtends, "lone failover", S5 => "a push makes the lease longer (R4)",
    FenceOpenPastDeadline, "lone", S5 => "the fence stays open for a while past the lease's deadline (R10)",
    TtlLongerThanKept, "lone", S5 => "a grant says more than the manager keeps (R5)",
    ReapsEarly, "lone", S5 => "a lease is reaped one step before it ends (R5)",
    LapseKeepsTheFenceOpen, "lone", S5 => "a lapsed lease is noticed, and the fence not told when it ends (R10)",
    RecoveryNotLatched, "lone healing", L1 => "recovery is not latched: a grant that revives a lease with an unchanged set opens nothing (R21)",
    ShardNotClosed, "move", S5 => "a set came without a shard, and the shard stays open (R20)",
    OldClaimProves, "late claim", S5 => "a claim proves a release that it is older than (R26)",
    MovesInOneCommit, "move", S5 => "a shard is granted elsewhere as soon as its release was pushed (R25)",
    AcknowledgesDrainEarly, "move", HandOff => "a claim leaves out shards whose agents are still being stopped (R20)",
    ClearsTheWholeSweep, "one by one", HandOff => "the first shard without agents takes the others that were lost with it out of the claim (R20)",
    AppliesOlderSets, "stale push", S5 => "a set older than the one applied is applied (R19)",
    LeavesWithOpenFence, "lone leaving", S5 => "an executor gives its shards back and keeps its fence open (R37)",
    TellsBeforeStored, "store", S4 => "what a write makes is told before it is known to be stored: an epoch is minted early (R24)",
    DoubtIsFailure, "store", Outcome => "a write whose outcome is unknown is taken as failed",
    DoubtIsSuccess, "store", Outcome => "a write whose outcome is unknown is taken as stored",
    LookUpDoesNotSettle, "store", Outcome => "a write that was looked up and not found is stored later",
    NoCompare, "lone failover", S5 => "the store takes the write of a deposed manager",
    StaleLoad, "lone failover", S5 => "a successor begins with a state that is not the newest (R39)",
    NoWaitAtTakeOver, "lone failover", S5 => "a successor does not wait for the leases that run when it takes over (R6)",
    ConfirmedByNobody, "lone failover", S5 => "a grant is answered although nobody has confirmed the leadership (R7)",
    ConfirmsBeforehand, "lone failover", S5 => "a grant is answered by a confirmation that began before its request arrived (R7)",
    AppliesForeignPushes, "late push", S5 => "a push of a manager that is not followed is applied (R18)",
    ComparesRevisionsAcrossManagers, "wiped", L1 => "revisions of a manager are compared with those of the one before (R18)",
    GrantsLongerThanStored, "lone longer", S5 => "a longer lease is granted before its length is stored (R6)",
    CountsItsOwnLength, "lone shorter", S5 => "a successor counts its own, shorter lease where its predecessor granted longer ones (R6)",
    AssumesPredecessorGone, "names", S5 => "a process elsewhere takes the shards of one with its name that still runs (R35)",
    LoadsByJoin, "both die", S7 => "a successor reads executors with their shards, and misses those that have none (R39)",
    ReapsNoHeirloom, "both die", L1 => "a successor never removes executors that its predecessor had registered (R39)",
    AppendsUnfenced, "return", S6 => "the record is looked at before an append is sent, and not with it (F2)",
    EqualEpochClaims, "wipe", S6 => "an oplog's record is given to another writer at an equal epoch (F1)",
    IgnoresUnknown, "lone healing", L1 => "an executor that hears that it is unknown keeps asking as the same life (R16)",
    ForgetsLateReleases, "move", L1 => "a claim that proves a release is heard and not acted on (R26)",
    RefusalLetsGo, "refusal", HandOff => "a refused shard leaves the claim before its host has let go (E1)",
    HostReusesEpoch, "follower lapse", E8 => "a host loads a shard again under the epoch at which it lost it (E8)",
    KeepaliveAnchoredAtReceipt, "late leader", OneLeader => "the leader's own lease is counted from when its keepalive was answered",
    GateStaysOpen, "late leader", OneLeader => "a leader's gate stays open until somebody notices that its lease is over",
    // Each of these is a patch of `tests/bugs`.
    EpochKept, "move", S2 => "a shard's next owner gets it at the epoch of the last one (R24)",
    EpochForgotten, "lone", S3 => "a shard without an owner loses its epoch",
    NoMaxOnRenewal, "lone shorter", S5 => "a renewal sets the manager's deadline, also to an earlier one than was told: no maximum (R5)",
    TakeOverMissesIdle, "both die", S7 => "a new leader does not know the executors that have no shard (R39)",
    BalanceIgnoresRefusals, "refusal and failover", L1 => "a shard is released for the sake of a host that has refused it (E4)",
    ReapsWhoAsks, "lone", L2 => "whoever renews while the store is slow to confirm the leader is reaped all the same",
    BelievesWhoRegisters, "late registration", Ends => "whoever registers is taken to be there: a dead process takes its successor's name (R35)",
    UsedEpochsForgotten, "follower lapse", E8 => "a host forgets the epochs under which it lost its shards (E8)",
    StallResumesAfterLapse, "stalls", E8 => "an assignment goes on after a stall in which the holder's lease lapsed (W13)",
    StallResumesOtherEpoch, "stalls", E8 => "an assignment goes on after a stall in which its shard left and came back (W13)",
    QuotaReturnsInUse, "slot orders", Q1 => "an executor returns slots that are in use (Q1)",
    QuotaReturnsAreAmounts, "slots", Q1 => "returns are added up, so a repeated report counts twice (Q2)",
    QuotaSlotsOutliveLease, "slot orders", Q3 => "work keeps its slots after the lease has ended (Q3)",
    QuotaLapseReturnsCapacity, "capacity orders", Q4 => "capacity that a lapsed executor may have spent is handed out again (Q4)",
    QuotaFreshBurst, "rate", Q1 => "a new leader begins with a full bucket (Q6)",
    QuotaRedefinitionRefills, "capacity orders", Q7 => "a redefinition forgets what former executors spent (Q7)",
    WitnessRevivesLease, "witness extensions", S5 => "answers of witnesses that come after a lapse revive the lease (W2)",
    WitnessExtendsForEver, "witness extensions", S5 => "extensions go on beyond the time to ride through (W2)",
    WitnessIgnoresDrift, "witness extensions", S5 => "an extension is not shortened by the allowance for clocks (W2)",
    WitnessMinorityEndsLease, "witness polls", S5 => "the silence of one witness ends a lease (W3)",
    WitnessPollIgnoresDelay, "witness polls", S5 => "a silence need not cover the time since the poll began (W3)",
    WitnessStartsSilent, "witness polls", S5 => "a witness that starts reports a long silence (W4)",
    WitnessOldListIgnored, "witness settings", S5 => "a majority of the newest list alone ends a lease (W5)",
    WitnessFailoverSkipsWait, "witness timelines", S5 => "a leader grants and reaps while the former primary still commits (W9)",
    WitnessFailoverReusesEpochs, "witness timelines", S2 => "epochs of lost commits are minted again (W9)",
    WitnessUnknownHostsIgnored, "witness lost registration", S1 => "shards are given out while an executor that the store has lost is extended (W9)",
    WitnessTimelineIgnored, "witness earlier timeline", S1 => "a leader grants although it has heard of a later timeline (W11)",
    WitnessTimelineNotLearnt, "witness earlier timeline", S1 => "a restarted witness does not learn the timeline from executors (W11)",
    WitnessEraReusesEpochs, "witness eras", S2 => "a new era mints the epochs of the timeline that was given up (W11)",
    SwitchoverIgnoresLostCommits, "switchover lost move", S1 => "a switchover is believed although the former leader has come further (A6)",
    SwitchoverIgnoresManagers, "switchover managers", S5 => "a switchover is believed although a manager has not appeared (A6)",
    SwitchoverPromiseBroken, "switchover managers", S5 => "a manager that has appeared grants on the former primary (A6)",
    ManagerForgetsTimeline, "switchover back", S1 => "a leader ignores the later timeline that its process remembers (A6)",
}
