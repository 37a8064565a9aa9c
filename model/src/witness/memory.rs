//! One witness: it extends executors' leases, and tells the leader how long ago it last extended each.
//!
//! All of its state is in memory. A witness that restarts assumes that it has just extended every lease, which is the
//! safe answer to the leader.

use super::{ExtensionRequest, MAX_LEASE, Poll, PollAnswer, RidingThrough, Silence};
use crate::error::Refusal;
use crate::ids::{Address, InvalidValue, LeaseKeyHash, ShardId};
use crate::time::Tick;
use crate::timeline::Timeline;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The most executors that a witness remembers. It refuses further ones.
const MAX_EXECUTORS: usize = 262_144;
/// The most PostgreSQL systems whose timelines a witness remembers. Beyond that, it forgets the system that was
/// mentioned least recently.
pub const MAX_SYSTEMS: usize = 8;
/// An executor may be forgotten once its lease has not been extended for this long. By then, any extension has ended.
const RETENTION: Duration = MAX_LEASE.saturating_mul(2);

/// What a witness remembers of one executor.
#[derive(Debug, Clone, Copy, Hash, Default)]
struct Entry {
    extended_at: Tick,
    /// When the last extension ends.
    extended_until: Tick,
    /// When the executor must stop serving, unless a leader grants.
    rides_until: Tick,
    /// The leader has forbidden extensions of this executor's lease until this instant.
    refused_until: Tick,
    /// Whether the executor serves any shard.
    serves: bool,
}

/// Limits extensions to the executors in the store, after a failover of the store that may have lost commits.
#[derive(Debug, Clone, Hash)]
struct Restriction {
    known: Arc<BTreeSet<LeaseKeyHash>>,
    /// An executor with a grant on this timeline or a later one is extended too, because its registration was not lost.
    timeline: Timeline,
    until: Tick,
}

impl Restriction {
    fn refuses(&self, now: Tick, request: &ExtensionRequest, key_hash: LeaseKeyHash) -> bool {
        let is_current = request.timeline.is_some_and(|it| it == self.timeline || it.outranks(&self.timeline));
        now < self.until && !is_current && !self.known.contains(&key_hash)
    }
}

/// One witness. Its clock must stand still while the machine sleeps.
#[derive(Debug, Clone, Hash)]
pub struct Witness {
    address: Address,
    /// The instant from which the witness's memory is complete. The lease of an executor without an entry may have been
    /// extended at any time before it.
    remembers_since: Tick,
    executors: BTreeMap<LeaseKeyHash, Entry>,
    /// For each shard, the end of the last extension to an executor that served it.
    served_until: BTreeMap<ShardId, Tick>,
    /// The latest timeline of each PostgreSQL system. The system that was mentioned most recently comes last.
    timelines: Vec<Timeline>,
    restriction: Option<Restriction>,
}

impl Witness {
    /// A new witness. It acts as if it had just extended every lease, because its previous process may have done so.
    #[must_use]
    pub fn start(address: Address, now: Tick) -> Self {
        Self {
            address,
            remembers_since: now,
            executors: BTreeMap::new(),
            served_until: BTreeMap::new(),
            timelines: Vec::new(),
            restriction: None,
        }
    }

    /// Remembers that a leader grants, or has granted, on `timeline`.
    pub fn note(&mut self, timeline: Timeline) {
        if !timeline.is_binding {
            return;
        }
        let earlier = self.timelines.extract_if(.., |it| it.server.system == timeline.server.system).next();
        if self.timelines.len() == MAX_SYSTEMS {
            self.timelines.remove(0);
        }
        self.timelines.push(earlier.map_or(timeline, |earlier| earlier.merge(timeline)));
    }

    /// Extends the lease of the executor whose key has this hash, unless it must be refused. Returns whether it did.
    ///
    /// # Errors
    /// If the request is for another witness.
    pub fn extend(&mut self, now: Tick, request: &ExtensionRequest, key_hash: LeaseKeyHash) -> Result<bool, Refusal> {
        self.check_address(&request.witness)?;
        self.forget_old_entries(now);
        if let Some(timeline) = request.timeline {
            self.note(timeline);
        }

        let is_full = self.executors.len() >= MAX_EXECUTORS && !self.executors.contains_key(&key_hash);
        if is_full || self.restriction.as_ref().is_some_and(|it| it.refuses(now, request, key_hash)) {
            return Ok(false);
        }
        let entry = self.executors.entry(key_hash).or_default();
        if now < entry.refused_until {
            return Ok(false);
        }

        entry.extended_at = now;
        entry.rides_until = now.plus(request.ride_through_left);
        entry.extended_until = now.plus(request.lease.as_duration()).min(entry.rides_until);
        entry.serves = !request.serving.is_empty();
        self.served_until.extend(request.serving.iter().map(|shard| (*shard, entry.extended_until)));
        Ok(true)
    }

    /// Answers the leader's poll, and from now on refuses the executors that it names. The caller sets
    /// [`PollAnswer::is_standby`].
    ///
    /// # Errors
    /// If the poll is for another witness.
    pub fn poll(&mut self, now: Tick, poll: &Poll) -> Result<PollAnswer, Refusal> {
        self.check_address(&poll.witness)?;
        if let Some(timeline) = poll.timeline {
            self.note(timeline);
        }

        // If the leader is on an outdated timeline, ignore its request to refuse executors.
        let is_outdated = poll
            .timeline
            .is_some_and(|leaders| leaders.is_binding && self.timelines.iter().any(|known| known.outranks(&leaders)));
        if !is_outdated {
            self.refuse(now, poll);
        }

        let silence = |key_hash| {
            let extended_at = self.executors.get(key_hash).map(|entry| entry.extended_at);
            Silence {
                span: now.since(extended_at.unwrap_or(self.remembers_since)),
                after_extension: extended_at.is_some(),
            }
        };
        Ok(PollAnswer {
            silences: poll.executors.iter().map(silence).collect(),
            is_standby: false,
            timelines: self.timelines.clone(),
            remembers_for: now.since(self.remembers_since),
            silence_towards_unknown: poll.known.as_ref().map(|known| now.since(self.last_extension_beyond(known))),
        })
    }

    fn refuse(&mut self, now: Tick, poll: &Poll) {
        let until = now.plus(poll.refuse_for.as_duration());
        // An executor without an entry gets one more extension, and is refused after the next poll.
        for key_hash in &poll.refuse {
            if let Some(entry) = self.executors.get_mut(key_hash) {
                entry.refused_until = until;
            }
        }
        if let Some((known, timeline)) = poll.known.clone().zip(poll.timeline) {
            self.restriction = Some(Restriction { known, timeline, until });
        }
    }

    /// The last instant at which it may have extended an executor that is not `known`.
    fn last_extension_beyond(&self, known: &BTreeSet<LeaseKeyHash>) -> Tick {
        let unknown = self.executors.iter().filter(|(key_hash, _)| !known.contains(key_hash));
        unknown.map(|(_, entry)| entry.extended_at).fold(self.remembers_since, Tick::max)
    }

    /// The executors whose last extension still runs, if there are any.
    #[must_use]
    pub fn riding_through(&self, now: Tick) -> Option<RidingThrough> {
        let extended = || self.executors.values().filter(|entry| now < entry.extended_until);
        let serving = || extended().filter(|entry| entry.serves);
        let executors = extended().count();
        if executors == 0 {
            return None;
        }

        let served = self.served_until.iter().filter(|(_, until)| now < **until).map(|(shard, _)| *shard);

        Some(RidingThrough {
            executors,
            idle: executors - serving().count(),
            left: serving().map(|entry| entry.rides_until.since(now)).min().unwrap_or_default(),
            served: served.collect(),
        })
    }

    /// Refuses a request for another address. A witness that answered under two addresses would count twice in a
    /// majority.
    fn check_address(&self, asked: &Address) -> Result<(), Refusal> {
        if *asked == self.address {
            return Ok(());
        }
        let accepted = format!("{}, this manager's leadership.address; correct witness.managers", self.address);
        Err(Refusal::InvalidField(InvalidValue::new("witness", asked, accepted)))
    }

    fn forget_old_entries(&mut self, now: Tick) {
        if now.since(self.remembers_since) >= RETENTION * 2 {
            self.remembers_since = now.minus(RETENTION);
            self.executors.retain(|_, entry| entry.extended_at > self.remembers_since);
        }
    }
}
