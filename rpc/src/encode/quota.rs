//! Quotas.

use crate::wire::{self, change_quota_request::Change, quota_allotment, reserve_request, reserve_response};
use leasehold_model::quota::{
    Allotment, Catalog, Definition, Demand, HolderStatus, Options, QuotaChange, QuotaGrant, QuotaReport,
    ReservationAction, ReservationRequest, ReservationState, ReservationStatus, ResourceName, ResourceStatus, Supply,
    Usage,
};
use std::time::Duration;

/// Rounds up, so that whoever waits this long does not come too early.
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

fn usage((name, usage): (&ResourceName, &Usage)) -> wire::QuotaUsage {
    let Usage { number, granted, returned, spent, in_use, refused, debt, demand } = *usage;
    let Demand { total, first, smallest, waited_ms, tokens } = demand;
    let demand =
        (demand != Demand::default()).then_some(wire::QuotaDemand { total, first, smallest, waited_ms, tokens });
    wire::QuotaUsage { resource: name.to_string(), number, granted, returned, spent, in_use, refused, debt, demand }
}

pub(crate) fn report(report: &QuotaReport) -> wire::QuotaReport {
    let usage = report.usage.iter().map(usage).collect();
    wire::QuotaReport { number: report.number, catalog_version: report.catalog_version, usage }
}

fn catalog(catalog: &Catalog) -> wire::QuotaCatalog {
    let defined = catalog.resources.iter().map(|(name, it)| (name, Some(definition(*it))));
    let all = defined.chain(catalog.removed.iter().map(|name| (name, None)));
    let resources = all.map(|(name, definition)| wire::QuotaResource { resource: name.to_string(), definition });
    wire::QuotaCatalog { resources: resources.collect() }
}

fn allotment((name, it): (&ResourceName, &Allotment)) -> wire::QuotaAllotment {
    let supply = match it.supply {
        Supply::Open => None,
        Supply::Pending { ask_again } => Some(quota_allotment::Supply::PendingMs(millis(ask_again))),
        Supply::Exhausted { available, retry_after } => {
            let exhausted = wire::QuotaExhausted { available, retry_after_ms: retry_after.map(millis) };
            Some(quota_allotment::Supply::Exhausted(exhausted))
        }
    };
    wire::QuotaAllotment {
        resource: name.to_string(),
        number: it.number,
        granted: it.granted,
        keep: it.keep,
        return_idle: it.return_idle,
        period_left_ms: it.period_left.map(millis),
        rate_nanos: it.share.rate,
        burst: it.share.burst,
        tokens: it.tokens,
        confirm: it.confirm,
        supply,
        used: it.used,
        returnable: it.returnable,
    }
}

pub(crate) fn grant(grant: &QuotaGrant) -> wire::QuotaGrant {
    wire::QuotaGrant {
        catalog_version: grant.catalog_version,
        catalog: grant.catalog.as_deref().map(catalog),
        allotments: grant.allotments.iter().map(allotment).collect(),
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
    let (executor_id, name) = (executor.as_bytes().to_vec(), name.into());
    wire::QuotaHolder { executor_id, name, held, in_use, spent, rate_nanos, waiting, waited_ms, lingers_ms }
}

pub(crate) fn statuses(resources: Vec<ResourceStatus>) -> wire::GetQuotasResponse {
    let status = |it: ResourceStatus| wire::QuotaStatus {
        resource: it.name.into(),
        definition: Some(definition(it.definition)),
        removed: it.removed,
        free: it.free,
        held: it.held,
        in_use: it.in_use,
        reserved: it.reserved,
        spent: it.spent,
        written_off: it.written_off,
        deficit: it.deficit,
        waiting: it.waiting,
        renews_in_ms: it.renews_in_ms,
        holders: it.holders.into_iter().map(holder).collect(),
        reservations: it.reservations.into_iter().map(reservation).collect(),
    };
    wire::GetQuotasResponse { resources: resources.into_iter().map(status).collect() }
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
