//! Bugs that the checkers can plant, to see that they would find them. Without the feature `planted` none is there: what asks for
//! one is a constant, and what hangs on it is not compiled.

/// A bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The manager's deadline is set by a renewal, also to an earlier one than was told before (R5).
    NoMaxOnRenewal,
    /// A renewal is granted while the write that removes its executor is under way (R31).
    GrantsWhileReaping,
    /// An executor is reaped while its renewal waits for the store (L2).
    ReapsWhoAsks,
    /// Grants that a slow store held back are held against whoever had stopped waiting for them (L2).
    LateGrantsCount,
    /// Whoever registers is taken to be there, so that a dead process takes its successor's name (R35).
    BelievesWhoRegisters,
    /// A shard's next owner gets it at the epoch of the last one (R24).
    EpochKept,
    /// Shards left over by rounding go to anybody, and not first to who has them already (L3).
    RoundsUpAnybody,
    /// An executor keeps its quota totals under a new registration (Q2).
    QuotaTotalsKept,
    /// A late quota grant of a manager that is not followed counts (Q2).
    QuotaAnyManager,
    /// The quota grant that arrives last counts, not the one with the highest `seq` (Q2).
    QuotaAnyOrder,
    /// An executor keeps the greater share of a rate, not the newer one (Q2).
    QuotaGreaterShare,
    /// An executor returns slots that are in use (Q1).
    QuotaReturnsInUse,
    /// Work keeps its slots after the lease has ended (Q3).
    QuotaSlotsOutliveLease,
    /// A write that is stored in parts begins with its removals.
    RemovesFirst,
    /// A claim of an older tunnel replaces the record of a newer one (G2).
    AnyClaimWins,
    /// A clean-up clears the executor's record, whichever tunnel the record names (G11).
    CleansUpByName,
    /// Clearing a record that is cleared already dates the departure anew (G5).
    DatesDepartureTwice,
    /// A lowered share is given away before it is confirmed (Q1).
    QuotaShareFreedEarly,
    /// The store keeps a lowered share before it is confirmed (Q2).
    QuotaStoresLowerShare,
    /// A grant that was heard from another manager confirms this one's shares (Q2).
    QuotaForeignHeardCounts,
    /// An increase of an allotment is told before it is stored (Q1).
    QuotaToldBeforeStored,
    /// Returns are added up, so a doubled renewal counts twice (Q2).
    QuotaReturnsAreAmounts,
    /// The leader takes totals that belong to another allotment (Q2).
    QuotaTotalsOfAnyNumber,
    /// Capacity that a lapsed executor may have spent is handed out again (Q4).
    QuotaLapseReturnsCapacity,
    /// A clean stop does not give back what was not spent (Q4).
    QuotaStopReturnsNothing,
    /// A new leader begins with a full bucket (Q6).
    QuotaFreshBurst,
    /// A redefinition forgets what former executors spent (Q7).
    QuotaRedefinitionRefills,
    /// A limit below what is out does not stop grants (Q7).
    QuotaGrantsInDeficit,
    /// A host that is unfit is still given shards (E4).
    GivesToUnfit,
    /// A shard is released for the sake of an executor that has refused it (E4).
    BalanceIgnoresRefusals,
}

#[cfg(feature = "planted")]
static PLANTED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

/// Plants `bug` in this process, for good.
///
/// # Errors
/// When one is planted already, or the feature is not built in.
pub fn plant(bug: Bug) -> Result<(), &'static str> {
    #[cfg(feature = "planted")]
    return PLANTED.set(bug).map_err(|_| "one bug at a time");
    #[cfg(not(feature = "planted"))]
    {
        let _ = bug;
        Err("it sits in the shipped functions: build with `--features planted`")
    }
}

#[cfg(feature = "planted")]
pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(&bug)
}

#[cfg(not(feature = "planted"))]
pub(crate) const fn is(_: Bug) -> bool {
    false
}
