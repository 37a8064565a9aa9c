//! The changes to the stored members that the calls of gateways and the passing of time bring.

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
        /// Whose.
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
    /// With the executors whose notices were not heeded.
    Beat(Vec<ExecutorId>),
    Left,
}

/// What a leader remembers of its gateways. None of it is stored.
#[derive(Debug, Clone, Default)]
pub(super) struct Gateways {
    /// Set by the first reading of the wall clock.
    pub calendar: Option<Calendar>,
    /// When leases and departures are looked at next. `None` in a cluster without tunnels.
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
    /// Takes in the members of a committed state.
    pub(super) fn observe_gateways(&mut self, now: Tick) {
        self.leases.gateways_mut().observe(now, self.state.members());
        if self.gateways.next_check.is_none() {
            self.schedule_gateway_check(now);
        }
    }

    fn schedule_gateway_check(&mut self, now: Tick) {
        let next = self.leases.gateways().next_end(now).min(now.plus(self.settings.membership.liveness / 6));
        self.gateways.next_check = (!self.state.members().is_empty()).then_some(next);
    }

    pub(super) fn on_gateway(
        &mut self,
        now: Tick,
        request: RequestId,
        (call, key_hash): (GatewayCall, SecretHash),
        out: &mut Vec<Effect>,
    ) {
        let decided = match call {
            GatewayCall::Join(join) => self.join(join, key_hash),
            GatewayCall::Beat { from, leaving, notices } => self.beat(now, (from, key_hash), leaving, notices),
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

    /// G1.
    fn join(&self, join: Join, key_hash: SecretHash) -> Result<(Option<Change>, Answer), Refusal> {
        let Join { cluster, gateway, address, peer_hash, .. } = join;
        if let Some(other) = cluster.filter(|cluster| *cluster != self.state.cluster) {
            let (expected, actual) = (self.state.cluster.to_string(), other.to_string());
            return Err(Refusal::Mismatch { what: Mismatch::Cluster, expected, actual });
        }
        let (membership, liveness) = (self.state.revision, self.liveness());
        let row = Gateway { address, membership, key_hash, peer_hash, liveness, leaving: false };
        Ok((Some(Change::Join(gateway, row)), Answer::Joined(gateway)))
    }

    /// Renews the lease at once, so that a slow store reaps nobody.
    fn beat(
        &mut self,
        now: Tick,
        (from, key_hash): (MembershipId, SecretHash),
        leaving: bool,
        notices: Vec<Notice<SecretHash>>,
    ) -> Result<(Option<Change>, Answer), Refusal> {
        let (members, liveness) = (self.state.members(), self.liveness());
        let row = members.member(from)?;
        check_key(row.key_hash, key_hash)?;
        let (notices, unknown): (Vec<_>, Vec<_>) = notices.into_iter().partition(|it| members.record_for(it).is_some());
        let has_news = !notices.is_empty() || (leaving && !row.leaving) || liveness > row.liveness;
        let change =
            has_news.then_some(Change::Beat { from, leaving, liveness, notices, at_ms: self.gateways.unix_ms(now) });
        self.leases.gateways_mut().renew(now, from);
        Ok((change, Answer::Beat(unknown.iter().map(|notice| notice.executor).collect())))
    }

    /// A membership that has ended already needs no write.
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
                // The same write ended the membership.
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

    /// G3, G7: reaps silent gateways and purges old records. What is not committed is found again by the next check.
    pub(super) fn check_gateways(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.guard.is_outranked() {
            // Their beats are refused, so their silence says nothing.
            return self.schedule_gateway_check(now);
        }
        self.schedule_gateway_check(now);
        self.set_gone(now, self.gone(now), out);
        if self.gateways.expiring {
            return;
        }
        let (gateways, now_ms) = (&self.gateways, self.gateways.unix_ms(now));
        let lapsed = || self.leases.gateways().ended(now);
        let until_ms = now_ms.saturating_sub_unsigned(millis(self.settings.membership.retention()));
        let commands: Vec<_> = (lapsed().map(|(id, lease)| Change::Remove(*id, gateways.unix_ms(lease.heard_at))))
            .chain(self.state.held_for_nobody().next().map(|_| Change::EndUnregistered(now_ms)))
            .chain(self.state.purgeable(until_ms).next().map(|_| Change::Purge(until_ms)))
            .map(Command::Members)
            .collect();
        if !commands.is_empty() {
            let reaped = lapsed().filter_map(|((id, _), _)| address_of(self.state.members(), *id)).collect();
            self.gateways.expiring = true;
            self.commit(Purpose::Expiry(reaped), commands, out);
        }
    }

    /// The write of [`Self::check_gateways`] has ended.
    pub(super) fn expired(&mut self, outcome: Result<Vec<(GatewayId, Address)>, Refusal>, out: &mut Vec<Effect>) {
        self.gateways.expiring = false;
        match outcome {
            Ok(reaped) => out.extend(reaped.into_iter().map(|(id, at)| Effect::Note(Note::GatewayReaped(id, at)))),
            Err(refusal) => out.push(Effect::Note(Note::ExpiryFailed(refusal))),
        }
    }

    /// The registered executors that have had no tunnel for the reconnect grace.
    fn gone(&self, now: Tick) -> OrdSet<ExecutorId> {
        let (now_ms, grace) = (self.gateways.unix_ms(now), self.settings.membership.reconnect_grace);
        let departed = self.state.members().tunnels.iter().filter(|(_, record)| record.holder().is_none());
        let gone = departed.filter(|(_, record)| matches!(record.presence(now_ms, grace), Presence::Gone { .. }));
        gone.map(|(id, _)| *id).filter(|id| self.state.executor(*id).is_some()).collect()
    }
}

fn address_of(members: &Members, gateway: GatewayId) -> Option<(GatewayId, Address)> {
    Some((gateway, members.gateways.get(&gateway)?.address.clone()))
}
