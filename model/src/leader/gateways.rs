//! Handles the gateways that accept tunnels: their joins, heartbeats and departures.
//!
//! An executor with a tunnel is reached through the gateway that holds the tunnel, so the store lists those gateways
//! and their tunnels. A heartbeat, or *beat*, renews the gateway's lease in memory, and causes a write only if it
//! brings news. A periodic check removes the gateways whose lease has ended, and the records of long-closed tunnels.

use super::{Effect, Leader, Note, Purpose, Reply, RequestId, millis};
use crate::command::Command;
use crate::error::Refusal;
use crate::ids::{Address, ExecutorId, GatewayId};
use crate::membership::{
    BeatAnswer, Calendar, Change, Gateway, Join, Joined, Members, MembershipId, Notice, Presence, SecretHash, check_key,
};
use crate::refusal::Mismatch;
use crate::time::{Tick, Ttl};
use imbl::OrdSet;
use std::hash::{Hash, Hasher};

/// What a gateway asks, with its secrets hashed by the shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayCall {
    /// `JoinGateway`.
    Join(Join),
    /// `BeatGateway`.
    Beat {
        /// The gateway that sends the beat.
        from: MembershipId,
        /// Whether it is stopping.
        leaving: bool,
        /// The tunnels that have opened or ended.
        notices: Vec<Notice<SecretHash>>,
    },
    /// `LeaveGateway`.
    Leave(MembershipId),
}

/// What a gateway is told once its change is stored.
#[derive(Debug, Clone, Hash)]
pub(super) enum Answer {
    Joined(GatewayId),
    /// Lists the executors whose notices were ignored, because they match no tunnel record.
    Beat(Vec<ExecutorId>),
    Left,
}

/// What a leader remembers of its gateways. None of it is stored.
#[derive(Debug, Clone, Default)]
pub(super) struct Gateways {
    /// Converts the leader's clock to dates. The first reading of the wall clock sets it.
    pub calendar: Option<Calendar>,
    /// When `check_gateways` is next due. `None` in a cluster without tunnels.
    next_check: Option<Tick>,
    /// Whether the write of the last check is under way.
    expiring: bool,
}

/// The calendar only dates departures, so the model checker need not tell states apart by it.
impl Hash for Gateways {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.next_check, self.expiring).hash(state);
    }
}

impl Gateways {
    pub fn next_check(&self) -> Tick {
        self.next_check.unwrap_or(Tick::NEVER)
    }

    pub fn unix_ms(&self, at: Tick) -> i64 {
        self.calendar.unwrap_or_default().unix_ms(at)
    }
}

impl Leader {
    /// Starts and drops the leases of gateways, according to the committed state.
    pub(super) fn observe_gateways(&mut self, now: Tick) {
        self.leases.gateways_mut().observe(now, self.state.members());
        if self.gateways.next_check.is_none() {
            self.schedule_gateway_check(now);
        }
    }

    fn schedule_gateway_check(&mut self, now: Tick) {
        let next = self.leases.gateways().next_end(now).min(now.plus(self.settings.membership.liveness / 6));
        self.gateways.next_check = if self.state.members().is_empty() { None } else { Some(next) };
    }

    /// Answers a gateway's call. If the call changes the store, the answer waits for that write.
    pub(super) fn on_gateway(
        &mut self,
        now: Tick,
        request: RequestId,
        call: GatewayCall,
        key_hash: SecretHash,
        out: &mut Vec<Effect>,
    ) {
        let decided = match call {
            GatewayCall::Join(join) => self.join(join, key_hash),
            GatewayCall::Beat { from, leaving, notices } => self.beat(now, from, key_hash, leaving, notices),
            GatewayCall::Leave(membership) => self.leave_gateway(now, membership, key_hash),
        };
        match decided {
            Ok((Some(change), answer)) => {
                self.commit(Purpose::Gateway(request, answer), vec![Command::Members(change)], out);
            }
            Ok((None, answer)) => self.answer_gateway(now, request, answer, out),
            Err(refusal) => Self::refuse(request, refusal, out),
        }
    }

    /// Admits a gateway, unless it names another cluster (G1).
    fn join(&self, join: Join, key_hash: SecretHash) -> Result<(Option<Change>, Answer), Refusal> {
        let Join { cluster, gateway, address, peer_hash, .. } = join;
        if let Some(other) = cluster.filter(|cluster| *cluster != self.state.cluster) {
            let expected = self.state.cluster.to_string();
            let actual = other.to_string();
            return Err(Refusal::Mismatch { what: Mismatch::Cluster, expected, actual });
        }
        let membership = self.state.revision;
        let liveness = self.liveness();
        let row = Gateway { address, membership, key_hash, peer_hash, liveness, leaving: false };
        Ok((Some(Change::Join(gateway, row)), Answer::Joined(gateway)))
    }

    /// Renews a gateway's lease without waiting for a write, so that a slow store costs no gateway its lease.
    fn beat(
        &mut self,
        now: Tick,
        from: MembershipId,
        key_hash: SecretHash,
        leaving: bool,
        notices: Vec<Notice<SecretHash>>,
    ) -> Result<(Option<Change>, Answer), Refusal> {
        let members = self.state.members();
        let row = members.member(from)?;
        check_key(row.key_hash, key_hash)?;

        let liveness = self.liveness();
        let (notices, unknown): (Vec<_>, Vec<_>) = notices.into_iter().partition(|it| members.record_for(it).is_some());
        let has_news = !notices.is_empty() || (leaving && !row.leaving) || liveness > row.liveness;
        let at_ms = self.gateways.unix_ms(now);
        let change = has_news.then_some(Change::Beat { from, leaving, liveness, notices, at_ms });

        self.leases.gateways_mut().renew(now, from);
        Ok((change, Answer::Beat(unknown.iter().map(|notice| notice.executor).collect())))
    }

    /// Removes a gateway at its own request. One that is gone already needs no write.
    fn leave_gateway(
        &self,
        now: Tick,
        membership: MembershipId,
        key_hash: SecretHash,
    ) -> Result<(Option<Change>, Answer), Refusal> {
        let Ok(row) = self.state.members().member(membership) else { return Ok((None, Answer::Left)) };
        check_key(row.key_hash, key_hash)?;
        Ok((Some(Change::Remove(membership, self.gateways.unix_ms(now))), Answer::Left))
    }

    pub(super) fn answer_gateway(&mut self, now: Tick, request: RequestId, answer: Answer, out: &mut Vec<Effect>) {
        let heartbeat = self.settings.membership.heartbeat;
        let reply = match answer {
            Answer::Joined(gateway) => match self.state.members().gateways.get(&gateway).map(|row| row.membership) {
                Some(membership) => {
                    self.leases.gateways_mut().renew(now, (gateway, membership));
                    Reply::Joined(Joined { membership, heartbeat })
                }
                // The write that stored the gateway has also removed it again.
                None => Reply::Refused(Refusal::UnknownExecutor),
            },
            Answer::Beat(unknown) => Reply::Beat(BeatAnswer { unknown, revision: self.state.revision, heartbeat }),
            Answer::Left => Reply::Done,
        };
        out.push(Effect::Reply(request, reply));
    }

    fn liveness(&self) -> Ttl {
        Ttl::from_ms(millis(self.settings.membership.liveness).clamp(1, Ttl::MAX_MS)).expect("clamped to the range")
    }

    /// Removes silent gateways and old tunnel records (G3, G7). If the write fails, the next check finds them again.
    pub(super) fn check_gateways(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.schedule_gateway_check(now);
        if self.guard.is_outranked() {
            // This leader refuses all beats, so the silence of a gateway says nothing.
            return;
        }
        self.set_gone(now, self.gone(now), out);
        if self.gateways.expiring {
            return;
        }

        let mut commands = Vec::new();
        let mut reaped = Vec::new();
        for (membership, lease) in self.leases.gateways().ended(now) {
            let (gateway, _) = *membership;
            commands.push(Command::Members(Change::Remove(*membership, self.gateways.unix_ms(lease.heard_at))));
            reaped.extend(address_of(self.state.members(), gateway));
        }

        let now_ms = self.gateways.unix_ms(now);
        if self.state.held_for_nobody().next().is_some() {
            commands.push(Command::Members(Change::EndUnregistered(now_ms)));
        }
        let until_ms = now_ms.saturating_sub_unsigned(millis(self.settings.membership.retention()));
        if self.state.purgeable(until_ms).next().is_some() {
            commands.push(Command::Members(Change::Purge(until_ms)));
        }

        if !commands.is_empty() {
            self.gateways.expiring = true;
            self.commit(Purpose::Expiry(reaped), commands, out);
        }
    }

    /// Records how the write of [`Self::check_gateways`] has ended.
    pub(super) fn expired(&mut self, outcome: Result<Vec<(GatewayId, Address)>, Refusal>, out: &mut Vec<Effect>) {
        self.gateways.expiring = false;
        match outcome {
            Ok(reaped) => out.extend(reaped.into_iter().map(|(id, at)| Effect::Note(Note::GatewayReaped(id, at)))),
            Err(refusal) => out.push(Effect::Note(Note::ExpiryFailed(refusal))),
        }
    }

    /// The registered executors that have been without a tunnel for at least `reconnect_grace`.
    fn gone(&self, now: Tick) -> OrdSet<ExecutorId> {
        let now_ms = self.gateways.unix_ms(now);
        let grace = self.settings.membership.reconnect_grace;
        let departed = self.state.members().tunnels.iter().filter(|(_, record)| record.holder().is_none());
        let gone = departed.filter(|(_, record)| matches!(record.presence(now_ms, grace), Presence::Gone { .. }));
        gone.map(|(id, _)| *id).filter(|id| self.state.executor(*id).is_some()).collect()
    }
}

fn address_of(members: &Members, gateway: GatewayId) -> Option<(GatewayId, Address)> {
    Some((gateway, members.gateways.get(&gateway)?.address.clone()))
}
