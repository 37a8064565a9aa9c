//! Builds the *parts* that the event stream carries. A part is a named piece of JSON, such as `head` or `map`, and is
//! sent again only when it changes. `assets/manager.js` reads the parts.

use super::source::{NoReport, Peers};
use super::{Page, map};
use axum::body::Bytes;
use leasehold_actors::manager::ManagerHandle;
use leasehold_model::history::{Entry, not_served, with_unknown_gaps};
use leasehold_model::leader::ClusterOverview;
use leasehold_model::quota::ResourceStatus;
use leasehold_model::status::PlacementStatus;
use leasehold_model::{ExecutorId, ManagerId, Revision, Version};
use leasehold_rpc::security::TokenKind;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often leases are sent if nothing else changes. If the stream stays silent for much longer, the page assumes that
/// the connection is lost.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// The version of the parts' format. The page's script checks it, because the script may come from a standby that runs
/// another release than the leader.
const FORMAT: u32 = 2;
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
    /// What the costly parts `map`, `load` and `moves` were last built from. Each is rebuilt only when that changes.
    map_of: Option<(ManagerId, Revision)>,
    load_of: Option<(ManagerId, u32, bool)>,
    moves_of: Option<(ManagerId, u64, i64)>,
}

impl Parts {
    /// Updates the parts from the leader's answer, if this process leads. Returns the frame if viewers should get it.
    pub(super) fn update(
        &mut self,
        page: &Page,
        peers: &Result<Peers, NoReport>,
        answer: Option<(ManagerHandle, ClusterOverview)>,
    ) -> Option<Frame> {
        let now_ms = chrono::Utc::now().timestamp_millis();
        let overview = answer.map(|(leader, overview)| self.set_cluster(page, peers, &leader, overview, now_ms));
        if overview.is_none() {
            self.set("head", &json!({ "absent": peers.as_ref().err() }));
        }

        if !self.changed && self.sent_at.is_some_and(|at| at.elapsed() < HEARTBEAT) {
            return None;
        }

        let status = overview.as_ref().map(|overview| &overview.status);
        let left: Vec<_> = status.iter().flat_map(|it| &it.executors).map(|it| it.lease_remaining_ms).collect();
        self.set("leases", &json!({ "now_ms": now_ms, "leading_ms": status.map(|it| it.leading_ms), "left_ms": left }));
        self.changed = false;
        self.sent_at = Some(Instant::now());
        Some(self.frame.clone())
    }

    /// Sets every part but `leases` and `limits`.
    fn set_cluster(
        &mut self,
        page: &Page,
        peers: &Result<Peers, NoReport>,
        leader: &ManagerHandle,
        mut overview: ClusterOverview,
        now_ms: i64,
    ) -> ClusterOverview {
        let status = &mut overview.status;
        if let Ok(peers) = peers {
            status.add_managers(peers.managers.clone());
            status.add_store_members(peers.store_members.clone());

            // The leader counts executors. Only the report knows whether they are all copies of one unit.
            if let Some(why) = &peers.only_taker
                && status.restart_blocker(None).is_none()
            {
                status.block_restarts(why);
            }
        }
        if status.managers.is_empty() && matches!(page.source, super::Source::Replica(..)) {
            status.block_restarts("the other managers are unknown");
        }
        let map_of = Some((status.manager, status.revision));
        let manager = status.manager;

        self.set("head", &head(page, &overview));
        self.set("processes", &processes(&overview));
        if self.map_of != map_of {
            self.map_of = map_of;
            self.set("map", &map::owners(&overview.state));
        }
        self.set("moving", &map::moving(&overview.view));
        self.set("placement", &overview.status.placement.as_ref().map(placement));

        // A round of load measurement without any call sets every load to zero, but does not increase `load_round`. So
        // `is_idle` is compared too.
        let is_idle = overview.status.placement.as_ref().is_none_or(|it| it.hottest.is_empty());
        let load_of = Some((manager, overview.view.load_round(), is_idle));
        if self.load_of != load_of {
            self.load_of = load_of;
            self.set("load", &map::load(&overview.view.loads()));
        }

        let moves_of = Some((manager, leader.shared_history().version(), now_ms / MINUTE_MS));
        if self.moves_of != moves_of {
            let entries = leader.shared_history().entries();
            // Until the stored history has been read, each update tries again.
            self.moves_of = if entries.is_some() { moves_of } else { None };
            self.set("moves", &entries.map(|entries| moves(&entries, now_ms)));
        }
        overview
    }

    pub(super) fn set_quotas(&mut self, quotas: &[ResourceStatus]) {
        let rows = quotas.iter().filter(|it| !it.removed).map(|quota| {
            json!({
                "name": quota.name, "limit": quota.definition.limit.to_string(), "free": quota.free,
                "held": quota.held, "in_use": quota.in_use, "spent": quota.spent, "written_off": quota.written_off,
                "waiting": quota.waiting, "deficit": quota.deficit,
            })
        });
        self.set("limits", &rows.collect::<Vec<_>>());
    }

    fn set(&mut self, name: &'static str, part: &impl Serialize) {
        let event = event(name, part);
        if self.frame.get(name).is_none_or(|known| *known != event) {
            self.frame.insert(name, event.into());
            self.changed = true;
        }
    }
}

/// One part as a server-sent event.
pub(super) fn event(name: &str, part: &impl Serialize) -> String {
    format!("event: {name}\ndata: {}\n\n", serde_json::to_string(part).expect("texts and numbers"))
}

fn head(page: &Page, ClusterOverview { status, lease_ms, .. }: &ClusterOverview) -> Value {
    let objects = status.problems.iter().filter_map(|it| Some((it.to_string(), it.problem.object.as_ref()?)));
    json!({
        "format": FORMAT,
        "cluster": status.cluster,
        "leader": page.source.address(),
        "revision": status.revision,
        "lease_ms": lease_ms,
        "summary": status.summary,
        "troubles": status.troubles,
        "troubled_objects": objects.collect::<Vec<_>>(),
        "notes": status.notes,
        "version": status.version,
        "programs": status.programs.iter().map(|it| (&it.program, it.executors.len())).collect::<Vec<_>>(),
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
    loading: u32,
    preparing: u32,
    load_per_min: Option<u64>,
    version: Option<&'a Version>,
    draining: bool,
    doubt: Option<&'a String>,
    says: Option<&'a String>,
}

fn processes(overview: &ClusterOverview) -> Vec<Process<'_>> {
    let programs = overview.status.programs.iter();
    let versions: HashMap<_, _> =
        programs.flat_map(|it| it.executors.iter().map(|name| (name, &it.program.version))).collect();

    let rows = overview.status.executors.iter().map(|executor| Process {
        id: executor.id,
        name: executor.name.as_str(),
        zone: executor.zone.as_deref(),
        owned: executor.owned,
        releasing: executor.releasing,
        loading: executor.loading,
        preparing: executor.preparing,
        load_per_min: executor.load_per_min,
        version: versions.get(&executor.name).and_then(|version| version.as_ref()),
        draining: executor.draining,
        doubt: overview.doubts.get(&executor.id),
        says: overview.reports.get(&executor.id),
    });
    rows.collect()
}

fn placement(PlacementStatus { by, paused, planned_moves, pins, hottest }: &PlacementStatus) -> Value {
    // A pin's time is in whole minutes, so that it does not change the part with every update.
    let minutes = |ms: u64| ms.div_ceil(MINUTE_MS.unsigned_abs());
    let pins: Vec<_> = pins.iter().map(|it| (it.shard, &it.to, it.left_ms.map(minutes))).collect();
    json!({ "by": by, "paused": paused, "planned_moves": planned_moves, "pins": pins, "hottest": hottest })
}

fn moves(entries: &[Arc<Entry>], now_ms: i64) -> Value {
    let newest_first =
        || entries.iter().rev().flat_map(|entry| entry.transfers.iter().map(move |it| (entry.at_ms, it)));

    // The last hour: how many shards moved in each minute, and the longest time that one was not served.
    let mut by_minute = [0_u64; 60];
    let mut longest_ms = None;
    for (at_ms, transfer) in newest_first().filter(|(_, transfer)| transfer.to.is_some()) {
        let age = usize::try_from(now_ms.saturating_sub(at_ms) / MINUTE_MS).unwrap_or(0);
        let Some(count) = by_minute.get_mut(age) else { break };
        *count += u64::from(transfer.count);
        longest_ms = longest_ms.max(transfer.not_served_ms);
    }

    let day_ago_ms = now_ms - 24 * 60 * MINUTE_MS;
    let last = newest_first().take(TRANSFERS).map(|(at_ms, transfer)| {
        json!({
            "at_ms": at_ms, "count": transfer.count, "from": transfer.from, "to": transfer.to, "cause": transfer.cause,
            "asked_by": transfer.asked_by, "not_served_ms": transfer.not_served_ms,
        })
    });
    json!({
        "last": last.collect::<Vec<_>>(),
        "by_minute": by_minute.as_slice(),
        "longest_ms": longest_ms,
        "longest_is_known": with_unknown_gaps(entries, now_ms - 60 * MINUTE_MS).is_empty(),
        "not_served_ms": not_served(entries, day_ago_ms),
        "with_unknown_gaps": with_unknown_gaps(entries, day_ago_ms),
    })
}
