//! What `status` and `executors` print.

use super::config::ConfigOptions;
use super::{Exit, Failure, table};
use crate::serve::election_store::ElectionStore;
use chrono::{DateTime, Local};
use leasehold_config::ManagerConfig;
use leasehold_model::membership::{GatewayStatus, PresenceReport};
use leasehold_model::report::{ManagerRole, ManagerStatus, MemberState, ProgramStatus, StoreMember, span};
use leasehold_model::status::{ClusterStatus, ExecutorStatus, PlacementStatus};

/// If no manager could be reached, checks whether the managers' store is down, and adds the result to `failure`.
///
/// Standbys keep their gRPC port closed by default, so running standbys without a leader look like no managers at all.
/// Only the store shows the difference. Only a manager's configuration says where the store is.
pub(super) async fn explain_silence(failure: Failure, options: &ConfigOptions) -> Failure {
    if failure.exit != Exit::NobodyAnswers {
        return failure;
    }

    // Loading fails if the configuration is an executor's or a gateway's.
    let config = options.load::<ManagerConfig>(Vec::new()).ok().map(|loaded| loaded.config);
    let store = config.as_ref().and_then(|config| Some(ElectionStore::new(config, config.leadership.as_ref()?)));
    let cause = match store {
        Some(store) => match store.and_then(|store| Ok((store.roster()?, store.healthy()))) {
            Ok((roster, healthy)) => roster.outage().await.unwrap_or_else(|| healthy.to_owned()),
            Err(error) => format!("the store was not checked: {error}"),
        },
        None => "if the managers have standbys, pass a manager's --config to check their store".to_owned(),
    };
    Failure::new(failure.exit, format!("{failure}; {cause}"))
}

pub(crate) fn render_status(status: &ClusterStatus) -> String {
    let totals = status.totals;
    let mut lines = vec![
        format!("cluster    {} ({} shards)", status.cluster, status.shard_count),
        format!("manager    {}, leading for {}", status.manager, span(status.leading_ms)),
        format!("revision   {}", status.revision),
        format!("shards     {} owned, {} releasing, {} unassigned", totals.owned, totals.releasing, totals.unassigned),
    ];
    if let Some(why) = &status.unassigned_because {
        lines.push(format!("           unassigned because {why}"));
    }
    if status.loading() > 0 {
        lines.push(format!("           {} of the owned are loading, and not served yet", status.loading()));
    }
    lines.extend(status.placement.iter().flat_map(render_placement));
    lines.extend(status.version.iter().map(|version| format!("version    {version}")));
    lines.extend(status.oplog_store.iter().map(|store| format!("oplogs     {store}")));
    if let Some(summary) = &status.summary {
        lines.insert(0, format!("{}\n", summary.sentence));
        lines.push(format!("restart    {}", summary.may_restart()));
    }

    if !status.managers.is_empty() {
        lines.extend([String::new(), render_managers(&status.managers)]);
    }
    if !status.store_members.is_empty() {
        lines.extend([String::new(), render_members(&status.store_members)]);
    }
    if !status.gateways.is_empty() {
        lines.extend([String::new(), render_gateways(&status.gateways)]);
    }
    if !status.presence.is_empty() {
        lines.extend([String::new(), render_presence(&status.presence)]);
    }
    lines.push(String::new());
    lines.push(render_executors(&status.executors));
    if !status.programs.is_empty() {
        lines.extend([String::new(), render_programs(&status.programs)]);
    }

    if !status.troubles.is_empty() || !status.notes.is_empty() {
        lines.push(String::new());
        lines.extend(status.troubles.iter().map(|trouble| format!("! {trouble}")));
        lines.extend(status.notes.iter().map(|note| format!("note: {note}")));
    }
    lines.join("\n")
}

fn render_placement(placement: &PlacementStatus) -> Vec<String> {
    /// How many pins and hot shards are named.
    const LISTED: usize = 5;
    let line = |label: &str, items: Vec<String>| (!items.is_empty()).then(|| format!("{label:11}{}", items.join(", ")));

    let mut about = vec![format!("by {}", placement.by.as_str())];
    if placement.paused {
        about.push("paused".to_owned());
    }
    if placement.planned_moves > 0 {
        about.push(format!("{} moves planned", placement.planned_moves));
    }

    let mut pins: Vec<_> = placement.pins.iter().take(LISTED).map(|it| format!("{} to {}", it.shard, it.to)).collect();
    if placement.pins.len() > LISTED {
        pins.push(format!("... ({} in all)", placement.pins.len()));
    }

    let hottest = placement.hottest.iter().take(LISTED).map(|it| format!("{} ({})", it.shard, rate(it.load_per_min)));
    [line("placement", about), line("pinned", pins), line("hottest", hottest.collect())].into_iter().flatten().collect()
}

fn rate(per_min: u64) -> String {
    format!("{:.1}/s", per_min as f64 / 60.0)
}

fn render_programs(programs: &[ProgramStatus]) -> String {
    /// How many executors a row names.
    const NAMED: usize = 8;
    let mut rows = table(&["service", "version", "executors"]);
    for ProgramStatus { program, executors, .. } in programs {
        let mut names = executors.iter().take(NAMED).map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
        if executors.len() > NAMED {
            names += &format!(" and {} more", executors.len() - NAMED);
        }
        let service = program.service.as_ref().map_or("unknown", |service| service.as_str());
        rows.add_row([service, program.version.as_ref().map_or("unknown", |version| version.as_str()), &names]);
    }
    rows.to_string()
}

fn render_managers(managers: &[ManagerStatus]) -> String {
    let mut rows = table(&["manager", "role"]);
    for manager in managers {
        let role = match manager.role {
            ManagerRole::Leader => "leader",
            ManagerRole::Standby => "standby",
            ManagerRole::Missing => "missing",
        };
        rows.add_row([manager.address.as_str(), role]);
    }
    rows.to_string()
}

fn render_members(members: &[StoreMember]) -> String {
    let mut rows = table(&[members.first().map_or("", StoreMember::kind), "endpoint", "state"]);
    for member in members {
        let state = match member.state {
            MemberState::Healthy => "healthy",
            MemberState::NoLeader => "no leader",
            MemberState::Unavailable => "unavailable",
            MemberState::Unchecked => "unchecked (not in store.url)",
        };
        rows.add_row([member.name.as_deref().unwrap_or("-"), &member.endpoint, state]);
    }
    rows.to_string()
}

fn render_gateways(gateways: &[GatewayStatus]) -> String {
    let mut rows = table(&["gateway", "tunnels", "lease left", "state"]);
    for gateway in gateways {
        let state = if gateway.leaving { "leaving" } else { "member" };
        rows.add_row([
            gateway.address.as_str(),
            &gateway.tunnels.to_string(),
            &span(gateway.lease_remaining_ms),
            state,
        ]);
    }
    rows.to_string()
}

fn render_presence(names: &[PresenceReport]) -> String {
    let mut rows = table(&["tunnel of", "presence"]);
    for report in names {
        rows.add_row([report.name.to_string(), report.presence.to_string()]);
    }
    rows.to_string()
}

pub(super) fn render_executors(executors: &[ExecutorStatus]) -> String {
    if executors.is_empty() {
        return "no executor is registered".to_owned();
    }
    let mut rows = table(&["executor", "address", "shards", "lease left", "running", "state", "since", "load"]);
    for executor in executors {
        let shards = match executor.releasing {
            0 => executor.owned.to_string(),
            releasing => format!("{} (+{releasing} releasing)", executor.owned),
        };
        rows.add_row([
            executor.name.to_string(),
            executor.address.to_string(),
            shards,
            span(executor.lease_remaining_ms),
            executor.condition.running.to_string(),
            state_of(executor),
            when(executor.registered_at_ms),
            executor.load_per_min.map_or_else(|| "-".to_owned(), rate),
        ]);
    }
    rows.to_string()
}

/// An executor's state in a word or two. A lapsed lease outranks the other states, because then it serves nothing.
fn state_of(executor: &ExecutorStatus) -> String {
    let state = match executor {
        ExecutorStatus { superseded: true, .. } => "superseded".to_owned(),
        ExecutorStatus { lease_remaining_ms: 0, .. } => "lapsed".to_owned(),
        ExecutorStatus { draining: true, .. } => "draining".to_owned(),
        ExecutorStatus { loading: count @ 1.., .. } => format!("loading {count}"),
        ExecutorStatus { preparing: count @ 1.., .. } => format!("serving, preparing {count}"),
        ExecutorStatus { lagging_ms: Some(lag), .. } => format!("catching up ({})", span(*lag)),
        ExecutorStatus { lagging_ms: None, .. } => "serving".to_owned(),
    };
    match executor.condition.oplog_failing_ms {
        0 => state,
        failing => format!("{state}, oplogs fail ({})", span(failing)),
    }
}

pub(super) fn when(unix_ms: i64) -> String {
    DateTime::from_timestamp_millis(unix_ms)
        .map_or_else(String::new, |at| at.with_timezone(&Local).format("%F %T").to_string())
}
