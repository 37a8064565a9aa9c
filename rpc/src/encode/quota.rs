//! Encodes the messages about quotas: executors' reports, the leader's grants, operators' changes, and reservations.

use crate::wire::{self, change_quota_request::Change, quota_allotment, reserve_request, reserve_response};
use leasehold_model::quota::{
    Allotment, Catalog, Definition, Demand, HolderStatus, Options, QuotaChange, QuotaGrant, QuotaReport,
    ReservationAction, ReservationRequest, ReservationState, ReservationStatus, ResourceName, ResourceStatus, Supply,
    Usage,
};
use std::time::Duration;

/// Converts to milliseconds, rounding up. A receiver that waits for this time then never retries too early.
fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn definition(definition: Definition) -> wire::QuotaDefinition {
    let Options { rate, burst, concurrency, linger, capacity, renews, when_exhausted } = definition.into();
    wire::QuotaDefinition {
        rate: rate.map(|it| it.to_string()),
        burst,
        concurrency,
        linger_ms: linger.map(millis),
        capacity,
        renews: renews.map(|it| it.to_string()),
        when_exhausted: when_exhausted.map(|it| it.to_string()),
    }
}

fn usage(name: &ResourceName, usage: &Usage) -> wire::QuotaUsage {
    let Usage { number, granted, returned, spent, in_use, refused, debt, demand } = *usage;
    let Demand { total, first, smallest, waited_ms, tokens } = demand;
    let demand =
        (demand != Demand::default()).then_some(wire::QuotaDemand { total, first, smallest, waited_ms, tokens });
    wire::QuotaUsage { resource: name.to_string(), number, granted, returned, spent, in_use, refused, debt, demand }
}

pub(crate) fn report(report: &QuotaReport) -> wire::QuotaReport {
    let usage = report.usage.iter().map(|(name, it)| usage(name, it)).collect();
    wire::QuotaReport { number: report.number, catalog_version: report.catalog_version, usage }
}

fn catalog(catalog: &Catalog) -> wire::QuotaCatalog {
    let defined = catalog.resources.iter().map(|(name, it)| (name, Some(definition(*it))));
    let all = defined.chain(catalog.removed.iter().map(|name| (name, None)));
    let resources = all.map(|(name, definition)| wire::QuotaResource { resource: name.to_string(), definition });
    wire::QuotaCatalog { resources: resources.collect() }
}

fn allotment(name: &ResourceName, allotment: &Allotment) -> wire::QuotaAllotment {
    let supply = match allotment.supply {
        Supply::Open => None,
        Supply::Pending { ask_again } => Some(quota_allotment::Supply::PendingMs(millis(ask_again))),
        Supply::Exhausted { available, retry_after } => {
            let exhausted = wire::QuotaExhausted { available, retry_after_ms: retry_after.map(millis) };
            Some(quota_allotment::Supply::Exhausted(exhausted))
        }
    };

    wire::QuotaAllotment {
        resource: name.to_string(),
        number: allotment.number,
        granted: allotment.granted,
        keep: allotment.keep,
        return_idle: allotment.return_idle,
        period_left_ms: allotment.period_left.map(millis),
        rate_nanos: allotment.share.rate,
        burst: allotment.share.burst,
        tokens: allotment.tokens,
        confirm: allotment.confirm,
        supply,
        used: allotment.used,
        returnable: allotment.returnable,
    }
}

pub(crate) fn grant(grant: &QuotaGrant) -> wire::QuotaGrant {
    wire::QuotaGrant {
        catalog_version: grant.catalog_version,
        catalog: grant.catalog.as_deref().map(catalog),
        allotments: grant.allotments.iter().map(|(name, it)| allotment(name, it)).collect(),
    }
}

pub(crate) fn change(change: QuotaChange) -> wire::ChangeQuotaRequest {
    let (name, change) = match change {
        QuotaChange::Set(name, to) => (name, Change::Set(definition(to))),
        QuotaChange::Remove(name) => (name, Change::Remove(wire::QuotaRemoval {})),
        QuotaChange::Credit(name, amount, id) => {
            (name, Change::Credit(wire::QuotaCredit { amount, id: id.as_bytes().to_vec() }))
        }
        QuotaChange::Free(name, executor) => {
            (name, Change::Free(wire::QuotaFreeing { executor: executor.map(Into::into) }))
        }
    };
    wire::ChangeQuotaRequest { resource: name.into(), change: Some(change) }
}

fn holder(holder: HolderStatus) -> wire::QuotaHolder {
    let HolderStatus { executor, name, held, in_use, spent, rate_nanos, waiting, waited_ms, lingers_ms } = holder;
    let executor_id = executor.as_bytes().to_vec();
    let name = name.into();
    wire::QuotaHolder { executor_id, name, held, in_use, spent, rate_nanos, waiting, waited_ms, lingers_ms }
}

pub(crate) fn statuses(resources: Vec<ResourceStatus>) -> wire::GetQuotasResponse {
    wire::GetQuotasResponse { resources: resources.into_iter().map(resource_status).collect() }
}

fn resource_status(status: ResourceStatus) -> wire::QuotaStatus {
    wire::QuotaStatus {
        resource: status.name.into(),
        definition: Some(definition(status.definition)),
        removed: status.removed,
        free: status.free,
        held: status.held,
        in_use: status.in_use,
        reserved: status.reserved,
        spent: status.spent,
        written_off: status.written_off,
        deficit: status.deficit,
        waiting: status.waiting,
        renews_in_ms: status.renews_in_ms,
        holders: status.holders.into_iter().map(holder).collect(),
        reservations: status.reservations.into_iter().map(reservation).collect(),
    }
}

fn reservation(ReservationStatus { id, amount, ttl_ms }: ReservationStatus) -> wire::OpenReservation {
    wire::OpenReservation { id: id.to_string(), amount, ttl_ms }
}

pub(crate) fn reservation_request(request: ReservationRequest) -> wire::ReserveRequest {
    let action = match request.action {
        ReservationAction::Open { wanted, waited, patience } => {
            reserve_request::Action::Open(wire::ReservationOpening {
                key: wanted.key.to_string(),
                amount: wanted.amount,
                ttl_ms: millis(wanted.ttl),
                waited_ms: millis(waited),
                patience_ms: millis(patience),
            })
        }
        ReservationAction::Extend(id, ttl) => {
            reserve_request::Action::Extend(wire::ReservationExtension { id: id.to_string(), ttl_ms: millis(ttl) })
        }
        ReservationAction::Close(id, used) => {
            reserve_request::Action::Close(wire::ReservationClosing { id: id.to_string(), used })
        }
    };
    wire::ReserveRequest { resource: request.resource.into(), action: Some(action) }
}

pub(crate) fn reservation_state(state: ReservationState) -> wire::ReserveResponse {
    let state = match state {
        ReservationState::Open { id, amount, ttl } => {
            Some(reserve_response::State::Open(reservation(ReservationStatus { id, amount, ttl_ms: millis(ttl) })))
        }
        ReservationState::Closed { used } => Some(reserve_response::State::Closed(used)),
        ReservationState::Gone => None,
    };
    wire::ReserveResponse { state }
}
