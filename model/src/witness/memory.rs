//! What one witness remembers.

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
/// The most PostgreSQL systems whose timelines a witness remembers. It forgets the one that it heard of longest ago.
pub const MAX_SYSTEMS: usize = 8;
/// An executor is forgotten after this silence, which is enough to end any lease.
const RETENTION: Duration = MAX_LEASE.saturating_mul(2);

#[derive(Debug, Clone, Copy, Hash, Default)]
struct Entry {
    extended_at: Tick,
    extended_until: Tick,
    rides_until: Tick,
    refused_until: Tick,
    /// Whether it serves any shard. `None` if it is too old to say.
    serves: Option<bool>,
}

/// W9: the only executors that are extended, after a failover of the store.
#[derive(Debug, Clone, Hash)]
struct Restriction {
    known: Arc<BTreeSet<LeaseKeyHash>>,
    /// An executor with a grant on this timeline is not of the lost history either.
    timeline: Timeline,
    until: Tick,
}

impl Restriction {
    fn refuses(&self, now: Tick, request: &ExtensionRequest, key_hash: LeaseKeyHash) -> bool {
        let is_current = request.timeline.is_some_and(|it| it == self.timeline || it.outranks(&self.timeline));
        now < self.until && !is_current && !self.known.contains(&key_hash)
    }
}

/// One witness. Its clock must not run on while the machine sleeps.
#[derive(Debug, Clone, Hash)]
pub struct Witness {
    address: Address,
    /// An executor without an entry may have been answered up to this instant.
    remembers_since: Tick,
    executors: BTreeMap<LeaseKeyHash, Entry>,
    /// For each shard, the end of the last extension to an executor that served it.
    served_until: BTreeMap<ShardId, Tick>,
    /// The latest timeline of each system. The system that it heard of last is the last.
    timelines: Vec<Timeline>,
    restriction: Option<Restriction>,
}

impl Witness {
    /// W4: a witness that starts counts everybody as just answered, because its predecessor may have done that.
    #[must_use]
    pub fn start(address: Address, now: Tick) -> Self {
        let (executors, served_until) = (BTreeMap::new(), BTreeMap::new());
        Self { address, remembers_since: now, executors, served_until, timelines: Vec::new(), restriction: None }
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

    /// Whether it extends the lease of the executor whose key has this hash.
    ///
    /// # Errors
    /// If the request is for another witness.
    pub fn extend(&mut self, now: Tick, request: &ExtensionRequest, key_hash: LeaseKeyHash) -> Result<bool, Refusal> {
        self.check_address(&request.witness)?;
        self.forget_old_entries(now);
        request.timeline.into_iter().for_each(|timeline| self.note(timeline));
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
        entry.serves = request.serving.as_ref().map(|shards| !shards.is_empty());
        self.served_until.extend(request.serving.iter().flatten().map(|shard| (*shard, entry.extended_until)));
        Ok(true)
    }

    /// Answers the leader, and refuses from now on whom it names. The caller sets [`PollAnswer::is_standby`].
    ///
    /// # Errors
    /// If the poll is for another witness.
    pub fn poll(&mut self, now: Tick, poll: &Poll) -> Result<PollAnswer, Refusal> {
        self.check_address(&poll.witness)?;
        poll.timeline.into_iter().for_each(|timeline| self.note(timeline));
        if !poll.timeline.is_some_and(|its| its.is_binding && self.timelines.iter().any(|it| it.outranks(&its))) {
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
            remembers_for: Some(now.since(self.remembers_since)),
            silence_towards_unknown: poll.known.as_ref().map(|known| now.since(self.last_extension_beyond(known))),
        })
    }

    fn refuse(&mut self, now: Tick, poll: &Poll) {
        let until = now.plus(poll.refuse_for.as_duration());
        // One without an entry is answered once more, and refused after the next poll.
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
        let serving = || extended().filter(|entry| entry.serves != Some(false));
        let executors = Some(extended().count()).filter(|count| *count > 0)?;
        let served = self.served_until.iter().filter(|(_, until)| now < **until).map(|(shard, _)| *shard);
        Some(RidingThrough {
            executors,
            idle: executors - serving().count(),
            left: serving().map(|entry| entry.rides_until.since(now)).min().unwrap_or_default(),
            served: extended().all(|entry| entry.serves.is_some()).then(|| served.collect()),
        })
    }

    /// A process that answered under two addresses would be counted twice.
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
