//! Formats quotas as text, for `quota list` and `quota explain`.

use crate::cli::table;
use leasehold_model::quota::{HolderStatus, Kind, Limit, NANO, ReservationStatus, ResourceStatus};
use leasehold_model::report::span;
use std::time::Duration;

pub(super) fn list(all: &[ResourceStatus]) -> String {
    if all.is_empty() {
        return "no quota is defined; `shard-manager quota set` defines one".to_owned();
    }

    let mut shown =
        table(&["name", "limit", "when exhausted", "free", "held", "in use", "spent", "written off", "waiting"]);
    for quota in all {
        let definition = &quota.definition;
        let words = [quota.name.to_string(), definition.limit.to_string(), definition.when_exhausted.to_string()];
        let amounts = [quota.free, quota.held, quota.in_use, quota.spent, quota.written_off, quota.waiting];
        let amounts = amounts.map(|amount| amount.to_string());
        shown.add_row(words.into_iter().chain(amounts).collect::<Vec<_>>());
    }

    let overdrawn =
        all.iter().filter(|it| it.deficit > 0).map(|it| format!("\n{}: {} above its limit", it.name, it.deficit));
    std::iter::once(shown.to_string()).chain(overdrawn).collect()
}

pub(super) fn explain(status: &ResourceStatus) -> String {
    let ResourceStatus { name, definition, free, held, in_use, spent, written_off, deficit, .. } = status;
    let mut lines = vec![format!("{name}: {}, {} when exhausted", definition.limit, definition.when_exhausted)];
    if status.removed {
        lines.push("removed: all reservations are refused".to_owned());
    }
    lines.push(match definition.limit.kind() {
        Kind::Rate => format!("{free} tokens free at the manager; executors hold {held} of the burst"),
        Kind::Concurrency => format!("{free} free, {held} held ({in_use} in use as last reported)"),
        Kind::Capacity => format!("{free} free, {held} held, {spent} spent as last reported"),
    });

    if *written_off > 0 {
        lines.push(format!("{written_off} written off with lapsed executors"));
        lines.push(format!("`shard-manager quota credit {name} AMOUNT` gives back what they did not spend"));
    }
    if status.reserved > 0 {
        lines.push(format!("callers over HTTP have reserved {} of what is held", status.reserved));
    }
    if *deficit > 0 && definition.limit.kind() == Kind::Rate {
        lines.push(format!("{deficit} more was used or is held than the limit allows; it is being paid off"));
    } else if *deficit > 0 {
        lines.push(format!("{deficit} more is out than the limit allows; nothing is granted meanwhile"));
    }
    if let Some(ms) = status.renews_in_ms {
        lines.push(format!("full again in {}", humantime::format_duration(Duration::from_secs(ms / 1000))));
    }
    if status.holders.is_empty() {
        lines.push("no executor holds it or waits for it".to_owned());
    }
    let waiting = status.waiting.saturating_sub(status.holders.iter().map(|it| it.waiting).sum());
    if waiting > 0 {
        lines.push(format!("callers over HTTP wait for {waiting}"));
    }
    if status.holders.iter().any(|it| it.lingers_ms.is_some()) {
        lines.push(format!("`shard-manager quota free {name}` frees the slots of executors that are gone"));
    }

    let mut parts = vec![lines.join("\n  ")];
    if !status.holders.is_empty() {
        parts.push(holders(definition.limit, &status.holders));
    }
    if !status.reservations.is_empty() {
        parts.push(reservations(&status.reservations));
    }
    parts.join("\n\n")
}

fn reservations(open: &[ReservationStatus]) -> String {
    let mut shown = table(&["reservation", "amount", "expires in"]);
    for reservation in open {
        shown.add_row([reservation.id.to_string(), reservation.amount.to_string(), span(reservation.ttl_ms)]);
    }
    shown.to_string()
}

fn holders(limit: Limit, holders: &[HolderStatus]) -> String {
    let mut shown = table(&match limit.kind() {
        Kind::Rate => ["executor", "burst", "share", "waiting"],
        Kind::Concurrency => ["executor", "held", "in use", "waiting"],
        Kind::Capacity => ["executor", "held", "spent", "waiting"],
    });

    for executor in holders {
        let detail = match (limit, executor.lingers_ms) {
            (_, Some(ms)) => format!("gone; free in {}", span(ms)),
            (Limit::Rate { rate, .. }, None) => {
                format!("{:.2}/{}", executor.rate_nanos as f64 * rate.seconds() as f64 / NANO as f64, rate.per)
            }
            (Limit::Concurrency { .. }, None) => executor.in_use.to_string(),
            (Limit::Capacity { .. }, None) => executor.spent.to_string(),
        };
        let waiting = if executor.waiting == 0 {
            "-".to_owned()
        } else {
            format!("{} for {}", executor.waiting, span(executor.waited_ms))
        };
        shown.add_row([executor.name.to_string(), executor.held.to_string(), detail, waiting]);
    }
    shown.to_string()
}
