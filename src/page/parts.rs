//! What the event stream carries: the parts `head`, `processes`, `leases`, `map` and `moves`, each as JSON.

use super::Page;
use super::source::{NoReport, Roster};
use axum::body::Bytes;
use leasehold_actors::manager::ManagerHandle;
use leasehold_model::history::{Entry, not_served};
use leasehold_model::leader::ClusterOverview;
use leasehold_model::state::ClusterState;
use leasehold_model::{ExecutorId, ManagerId, Revision};
use leasehold_rpc::security::TokenKind;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often leases are sent if nothing else changes. The page takes a longer silence for a lost connection.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// How many of the last transfers are sent.
const TRANSFERS: usize = 200;
const MINUTE_MS: i64 = 60_000;

/// The newest event of each part.
pub(super) type Frame = std::collections::BTreeMap<&'static str, Bytes>;

#[derive(Default)]
pub(super) struct Parts {
    frame: Frame,
    changed: bool,
    sent_at: Option<Instant>,
    /// What the two costly parts were made of.
    map_of: Option<(ManagerId, Revision)>,
    moves_of: Option<(ManagerId, u64, i64)>,
}

impl Parts {
    /// Takes in the leader's answer, if one in this process gave any. Returns the frame if viewers should get it.
    pub(super) fn update(
        &mut self,
        page: &Page,
        roster: &Result<Roster, NoReport>,
        answer: Option<(ManagerHandle, ClusterOverview)>,
    ) -> Option<Frame> {
        let now_ms = chrono::Utc::now().timestamp_millis();
        let overview = answer.map(|answer| self.set_cluster(page, roster, answer, now_ms));
        if overview.is_none() {
            self.set("head", &json!({ "absent": roster.as_ref().err() }));
        }
        if !self.changed && self.sent_at.is_some_and(|at| at.elapsed() < HEARTBEAT) {
            return None;
        }
        let status = overview.as_ref().map(|overview| &overview.status);
        let left: Vec<_> = status.iter().flat_map(|it| &it.executors).map(|it| it.lease_remaining_ms).collect();
        self.set("leases", &json!({ "now_ms": now_ms, "leading_ms": status.map(|it| it.leading_ms), "left_ms": left }));
        (self.changed, self.sent_at) = (false, Some(Instant::now()));
        Some(self.frame.clone())
    }

    /// Sets every part but `leases`.
    fn set_cluster(
        &mut self,
        page: &Page,
        roster: &Result<Roster, NoReport>,
        (leader, mut overview): (ManagerHandle, ClusterOverview),
        now_ms: i64,
    ) -> ClusterOverview {
        let status = &mut overview.status;
        if let Ok(roster) = roster {
            status.add_managers(roster.managers.clone());
            status.add_store_members(roster.store_members.clone());
        }
        if status.managers.is_empty() && matches!(page.source, super::Source::Replica(..)) {
            status.block_restarts("the other managers are unknown");
        }
        let (manager, revision) = (status.manager, status.revision);
        self.set("head", &head(page, &overview));
        self.set("processes", &processes(&overview));
        if self.map_of.replace((manager, revision)) != Some((manager, revision)) {
            self.set("map", &map(&overview.state));
        }
        let moves_of = Some((manager, leader.shared_history().version(), now_ms / MINUTE_MS));
        if self.moves_of != moves_of {
            let entries = leader.shared_history().entries();
            self.moves_of = moves_of.filter(|_| entries.is_some());
            self.set("moves", &entries.map(|entries| moves(&entries, now_ms)));
        }
        overview
    }

    fn set(&mut self, name: &'static str, part: &impl Serialize) {
        let event = format!("event: {name}\ndata: {}\n\n", serde_json::to_string(part).expect("texts and numbers"));
        if self.frame.get(name).is_none_or(|known| *known != event) {
            self.frame.insert(name, event.into());
            self.changed = true;
        }
    }
}

fn head(page: &Page, ClusterOverview { status, lease_ms, .. }: &ClusterOverview) -> Value {
    json!({
        "cluster": status.cluster,
        "leader": page.source.address(),
        "revision": status.revision,
        "lease_ms": lease_ms,
        "summary": status.summary,
        "troubles": status.troubles,
        "missing": status.missing_executors.iter().map(|it| &it.name).collect::<Vec<_>>(),
        "managers": status.managers,
        "gateways": status.gateways.iter().map(|it| (&it.address, it.tunnels)).collect::<Vec<_>>(),
        "store_members": status.store_members,
        "changes": page.security.has(TokenKind::Admin),
    })
}

#[derive(Serialize)]
struct Process<'a> {
    id: ExecutorId,
    name: &'a str,
    zone: Option<&'a str>,
    owned: u32,
    releasing: u32,
    draining: bool,
    doubt: Option<&'a String>,
    says: Option<&'a String>,
}

fn processes(overview: &ClusterOverview) -> Vec<Process<'_>> {
    let rows = overview.status.executors.iter().map(|it| Process {
        id: it.id,
        name: it.name.as_str(),
        zone: it.zone.as_deref(),
        owned: it.owned,
        releasing: it.releasing,
        draining: it.draining,
        doubt: overview.doubts.get(&it.id),
        says: overview.reports.get(&it.id),
    });
    rows.collect()
}

#[derive(Serialize)]
struct Map {
    owners: Vec<ExecutorId>,
    /// Equal neighbours: how many, their route, their epoch. Route 0 is no owner; 2i+1, `owners[i]` owns; 2i+2, it releases.
    runs: Vec<(usize, usize, u64)>,
}

fn map(state: &ClusterState) -> Map {
    let owners: Vec<_> = state.executors().map(|(id, _)| id).collect();
    let index: HashMap<_, usize> = owners.iter().zip(0..).collect();
    let rows: Vec<_> = state.shards().map(|(_, row)| row).collect();
    let runs = rows.chunk_by(|one, next| one == next).map(|run| {
        let releasing = usize::from(run[0].state.owner().is_none());
        (run.len(), run[0].state.executor().map_or(0, |id| 2 * index[&id] + 1 + releasing), run[0].epoch.get())
    });
    Map { runs: runs.collect(), owners }
}

fn moves(entries: &[Arc<Entry>], now_ms: i64) -> Value {
    let newest_first =
        || entries.iter().rev().flat_map(|entry| entry.transfers.iter().map(move |it| (entry.at_ms, it)));
    let (mut by_minute, mut longest_ms) = ([0_u64; 60], None);
    for (at_ms, transfer) in newest_first().filter(|(_, transfer)| transfer.to.is_some()) {
        let age = usize::try_from(now_ms.saturating_sub(at_ms) / MINUTE_MS).unwrap_or(0);
        let Some(count) = by_minute.get_mut(age) else { break };
        *count += u64::from(transfer.count);
        longest_ms = longest_ms.max(transfer.not_served_ms);
    }
    let last = newest_first().take(TRANSFERS).map(|(at_ms, it)| {
        json!({
            "at_ms": at_ms, "count": it.count, "from": it.from, "to": it.to, "cause": it.cause,
            "asked_by": it.asked_by, "not_served_ms": it.not_served_ms,
        })
    });
    json!({
        "last": last.collect::<Vec<_>>(),
        "by_minute": by_minute.as_slice(),
        "longest_ms": longest_ms,
        "not_served_ms": not_served(entries, now_ms - 24 * 60 * MINUTE_MS),
    })
}
