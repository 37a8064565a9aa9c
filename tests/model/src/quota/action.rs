//! What can happen. A first `usize` is the number of an executor process.

/// How many delayed messages are kept. Beyond that the oldest is lost.
pub const DELAYED: usize = 3;

/// What the network does to a call. A delayed message that is never delivered is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Delivery {
    Prompt,
    RequestDelayed,
    AnswerDelayed,
    /// Request and answer arrive at once, and a copy of each is delayed.
    Doubled,
}

/// What is stored of the write in flight when its leader dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LastWrite {
    Lost,
    /// As on etcd: the first row of a write without records, and only the head of one with records.
    Torn,
    Stored,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Reserves this amount. Of a rate it does so until a reservation waits.
    Reserve(usize, u64),
    /// Ends the oldest reservation, all of it used.
    Finish(usize),
    /// Ends the oldest reservation, none of it used.
    Cancel(usize),
    /// Gives up the call in flight, and renews or registers.
    Renew(usize, Delivery),
    /// Stops cleanly.
    Stop(usize, Delivery),
    /// Kills the process, if it runs, and starts another at its address.
    Restart(usize, Delivery),
    /// Restarts process 1 under the name of process 0.
    Supersede,
    /// A lease and more passes, in which only the other process renews.
    CutOff(usize),
    /// Delivers this one of the delayed messages.
    Deliver(usize),
    /// A third of a lease passes.
    Tick,
    /// Writes stay in flight from now on.
    StallStore,
    /// Writes go on; the one in flight is stored or refused.
    ResumeStore { stored: bool },
    /// The leader dies, and another loads the store.
    Failover(LastWrite),
    /// The leader stops cleanly. Another takes over, unless the store is stalled.
    StopLeader,
    /// Sets the limit to this many halves of the scenario's. 0 removes the resource.
    Redefine(u64),
    /// As [`Action::CutOff`], but the process reaches the witness.
    RideThrough(usize),
}

impl Action {
    pub fn all() -> impl Iterator<Item = Self> {
        let of_process = |at| {
            [Delivery::Prompt, Delivery::RequestDelayed, Delivery::AnswerDelayed, Delivery::Doubled]
                .into_iter()
                .flat_map(move |how| [Self::Renew(at, how), Self::Stop(at, how), Self::Restart(at, how)])
                .chain([
                    Self::Reserve(at, 1),
                    Self::Reserve(at, 2),
                    Self::Finish(at),
                    Self::Cancel(at),
                    Self::CutOff(at),
                    Self::RideThrough(at),
                ])
        };
        (0..2)
            .flat_map(of_process)
            .chain((0..DELAYED).map(Self::Deliver))
            .chain([Self::Supersede, Self::Tick, Self::StallStore, Self::StopLeader])
            .chain([true, false].map(|stored| Self::ResumeStore { stored }))
            .chain([LastWrite::Lost, LastWrite::Torn, LastWrite::Stored].map(Self::Failover))
            .chain((0..=2).map(Self::Redefine))
    }

    /// How likely a walk takes it.
    pub const fn weight(self) -> usize {
        match self {
            Self::Renew(_, Delivery::Prompt) | Self::Reserve(_, 1) => 40,
            Self::Finish(_) | Self::Tick | Self::ResumeStore { .. } => 20,
            Self::Renew(..) | Self::Cancel(_) | Self::Deliver(_) | Self::Redefine(2) => 12,
            Self::Reserve(..) | Self::StallStore | Self::RideThrough(_) | Self::Failover(_) | Self::Redefine(1) => 8,
            Self::StopLeader => 4,
            Self::Restart(..) | Self::CutOff(_) => 2,
            Self::Stop(..) | Self::Supersede | Self::Redefine(_) => 1,
        }
    }
}
