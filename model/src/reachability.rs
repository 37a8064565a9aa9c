//! What gateways tell the leader about the executors (*hosts*) that they can and cannot reach.
//!
//! A host may renew its lease although no request gets through to it. So gateways probe hosts, and report the results.
//! Reports steer placement only. They end no lease, so they may be lost, duplicated or late.

use crate::command::Outcome;
use crate::ids::{ClusterName, ExecutorId, GatewayId};
use crate::records::Record;
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// How often a gateway reports while it probes, or while calls fail.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The most hosts in each list of a report or its answer.
pub const MAX_HOSTS: usize = 1024;

/// What one gateway has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The cluster of its routing table.
    pub cluster: ClusterName,
    /// The gateway's id. The gateway need not be registered as a member.
    pub gateway: GatewayId,
    /// Where the report came from, for people. The manager's server fills it in.
    pub from: Option<IpAddr>,
    /// Whether at least one host has passed this gateway's latest probe of it. If none has, the gateway itself may be
    /// cut off, so the leader moves no shard because of its report.
    pub reaches_some: bool,
    /// All hosts that it cannot reach now.
    pub unreachable: BTreeMap<ExecutorId, Fault>,
    /// The findings that this leader has not heard yet, or has asked for.
    pub findings: BTreeMap<ExecutorId, Finding>,
}

/// Why a gateway considers a host unreachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// What kind of fault it is.
    pub cause: Cause,
    /// The last error, for people.
    pub why: String,
    /// Whether callers' requests have failed.
    pub fails_calls: bool,
    /// Whether the host has failed several probes, while other hosts passed theirs.
    pub fails_probes: bool,
}

/// What keeps a host from serving a gateway's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// Connections fail or get no answer, or another server answers.
    Unreachable,
    /// Something in front of the host's middleware refuses each new connection with 503.
    Full,
    /// Requests time out, although the host passes the gateway's probes.
    Hanging,
}

impl Fault {
    /// A fault whose reason is cut and cleaned to fit a report.
    #[must_use]
    pub fn new(cause: Cause, why: &str, fails_calls: bool, fails_probes: bool) -> Self {
        Self { cause, why: crate::host_report::valid_reason(why), fails_calls, fails_probes }
    }
}

/// How the check of a host ended, if it did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The host answered with its id.
    Identified,
    /// Something answered without an id, as a host without our middleware does.
    Answered,
    /// This gateway cannot tell. It does not connect to the host itself, or gets 503 from something in front of it.
    Skipped,
}

/// The leader's answer to a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReportAnswer {
    /// The leader did not know this gateway, and wants all its findings.
    pub is_first: bool,
    /// The hosts to probe now: newcomers, and those that other gateways cannot reach.
    pub wanted: Vec<ExecutorId>,
    /// Hosts that the report calls [`Finding::Answered`], but that are known to answer with their ids. So another
    /// process answered at their address.
    pub mistaken: Vec<ExecutorId>,
}

/// Stored while gateways probe, so that a new leader waits for their reports.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Probing {}

impl Record for Probing {
    type Key = ();
    const TABLE: &'static str = "probing";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl ClusterState {
    pub(crate) fn is_probed(&self) -> bool {
        self.records.probing.contains_key(&())
    }

    pub(crate) fn set_probing(&mut self, probing: bool) -> Outcome {
        if probing == self.is_probed() {
            return Outcome::Unchanged;
        }
        if probing {
            self.records.probing.insert((), Probing {});
        } else {
            self.records.probing.remove(&());
        }
        Outcome::Changed
    }
}
