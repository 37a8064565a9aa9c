//! Decodes the messages about quotas: executors' reports, the leader's grants, operators' changes, and reservations.

use super::{Decoded, Path, at_most, executor_id, required};
use crate::bounds::MAX_LIST;
use crate::wire::{self, change_quota_request::Change, quota_allotment, reserve_request, reserve_response};
use leasehold_model::quota::{
    Allotment, Catalog, CreditId, Definition, Demand, HolderStatus, MAX_AMOUNT, MAX_LISTED_RESERVATIONS, MAX_RESOURCES,
    NANO, NewReservation, Options, QuotaChange, QuotaGrant, QuotaReport, ReservationAction, ReservationRequest,
    ReservationState, ReservationStatus, ResourceName, ResourceStatus, Share, Supply, Usage,
};
use leasehold_model::{ExecutorName, InvalidValue, Ttl};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

fn up_to(field: &str, value: u64, most: u64) -> Decoded<u64> {
    if value <= most { Ok(value) } else { Err(InvalidValue::new(field, value, format!("0 to {most}"))) }
}

fn amount(field: &str, value: u64) -> Decoded<u64> {
    up_to(field, value, i64::MAX.unsigned_abs())
}

fn at_least_one(field: &str, value: u64) -> Decoded<u64> {
    if (1..=MAX_AMOUNT).contains(&value) {
        Ok(value)
    } else {
        Err(InvalidValue::new(field, value, format!("1 to {MAX_AMOUNT}")))
    }
}

fn span(field: &str, ms: u64) -> Decoded<Duration> {
    super::millis(field, ms).map(Duration::from_millis)
}

fn list<W, T>(field: &str, entries: Vec<W>, most: usize, decode: impl Fn(W) -> Decoded<T>) -> Decoded<Vec<T>> {
    at_most(field, entries.len(), most)?;
    let decode = |(at, entry)| decode(entry).map_err(|invalid| invalid.within(&format!("{field}[{at}]")));
    entries.into_iter().enumerate().map(decode).collect()
}

/// Decodes a list into a map by resource, and refuses a resource that appears twice.
fn by_name<W, T>(
    field: &str,
    entries: Vec<W>,
    decode: impl Fn(W) -> Decoded<(ResourceName, T)>,
) -> Decoded<BTreeMap<ResourceName, T>> {
    let mut map = BTreeMap::new();
    for (name, value) in list(field, entries, MAX_RESOURCES, decode)? {
        if map.insert(name.clone(), value).is_some() {
            return Err(InvalidValue::new(field, format!("{name} twice"), "each resource once"));
        }
    }
    Ok(map)
}

fn definition(wire: wire::QuotaDefinition) -> Decoded<Definition> {
    let options = Options {
        rate: wire.rate.map(|it| it.parse()).transpose()?,
        burst: wire.burst,
        concurrency: wire.concurrency,
        linger: wire.linger_ms.map(Duration::from_millis),
        capacity: wire.capacity,
        renews: wire.renews.map(|it| it.parse()).transpose()?,
        when_exhausted: wire.when_exhausted.map(|it| it.parse()).transpose()?,
    };
    options.definition()
}

fn demand(wire: wire::QuotaDemand) -> Decoded<Demand> {
    Ok(Demand {
        total: amount("total", wire.total)?,
        first: up_to("first", wire.first, wire.total)?,
        smallest: up_to("smallest", wire.smallest, wire.first)?,
        waited_ms: super::millis("waited_ms", wire.waited_ms)?,
        tokens: amount("tokens", wire.tokens)?,
    })
}

fn usage(wire: wire::QuotaUsage) -> Decoded<(ResourceName, Usage)> {
    let usage = Usage {
        number: amount("number", wire.number)?,
        granted: amount("granted", wire.granted)?,
        returned: amount("returned", wire.returned)?,
        spent: amount("spent", wire.spent)?,
        in_use: amount("in_use", wire.in_use)?,
        refused: amount("refused", wire.refused)?,
        debt: amount("debt", wire.debt)?,
        demand: demand(wire.demand.unwrap_or_default()).within("demand")?,
    };
    Ok((ResourceName::new(wire.resource)?, usage))
}

pub(crate) fn report(wire: wire::QuotaReport) -> Decoded<QuotaReport> {
    let usage = by_name("quotas.usage", wire.usage, usage)?;
    Ok(QuotaReport { number: wire.number, catalog_version: wire.catalog_version, usage })
}

fn catalog(wire: wire::QuotaCatalog) -> Decoded<Arc<Catalog>> {
    let resource = |wire: wire::QuotaResource| {
        Ok((ResourceName::new(wire.resource)?, wire.definition.map(definition).transpose().within("definition")?))
    };
    let mut catalog = Catalog::default();
    for (name, definition) in by_name("catalog.resources", wire.resources, resource)? {
        if let Some(definition) = definition {
            catalog.resources.insert(name, definition);
        } else {
            catalog.removed.insert(name);
        }
    }
    Ok(Arc::new(catalog))
}

fn allotment(wire: wire::QuotaAllotment) -> Decoded<(ResourceName, Allotment)> {
    let supply = match wire.supply {
        None => Supply::Open,
        Some(quota_allotment::Supply::PendingMs(ms)) => Supply::Pending { ask_again: span("pending_ms", ms)? },
        Some(quota_allotment::Supply::Exhausted(it)) => Supply::Exhausted {
            available: amount("exhausted.available", it.available)?,
            retry_after: it.retry_after_ms.map(|ms| span("exhausted.retry_after_ms", ms)).transpose()?,
        },
    };

    let allotment = Allotment {
        number: amount("number", wire.number)?,
        granted: amount("granted", wire.granted)?,
        keep: wire.keep,
        return_idle: wire.return_idle,
        period_left: wire.period_left_ms.map(|ms| span("period_left_ms", ms)).transpose()?,
        share: Share {
            rate: up_to("rate_nanos", wire.rate_nanos, NANO * NANO)?,
            burst: up_to("burst", wire.burst, NANO)?,
        },
        tokens: up_to("tokens", wire.tokens, NANO)?,
        confirm: wire.confirm,
        supply,
        used: amount("used", wire.used)?,
        returnable: amount("returnable", wire.returnable)?,
    };
    Ok((ResourceName::new(wire.resource)?, allotment))
}

pub(crate) fn grant(wire: wire::QuotaGrant) -> Decoded<QuotaGrant> {
    Ok(QuotaGrant {
        catalog_version: wire.catalog_version,
        catalog: wire.catalog.map(catalog).transpose()?,
        allotments: by_name("allotments", wire.allotments, allotment)?,
    })
}

pub(crate) fn change(wire: wire::ChangeQuotaRequest) -> Decoded<QuotaChange> {
    let name = ResourceName::new(wire.resource)?;
    Ok(match required("change", wire.change)? {
        Change::Set(to) => QuotaChange::Set(name, definition(to).within("set")?),
        Change::Remove(_) => QuotaChange::Remove(name),
        Change::Credit(wire::QuotaCredit { amount, id }) => {
            let amount = at_least_one("credit.amount", amount)?;
            let invalid = |_| InvalidValue::new("credit.id", format!("{} bytes", id.len()), "16 bytes");
            QuotaChange::Credit(name, amount, CreditId::from_slice(&id).map_err(invalid)?)
        }
        Change::Free(it) => QuotaChange::Free(name, it.executor.map(ExecutorName::new).transpose().within("free")?),
    })
}

fn holder(wire: wire::QuotaHolder) -> Decoded<HolderStatus> {
    let wire::QuotaHolder { held, in_use, spent, rate_nanos, waiting, waited_ms, lingers_ms, .. } = wire;
    let executor = executor_id(&wire.executor_id)?;
    let name = ExecutorName::new(wire.name)?;
    Ok(HolderStatus { executor, name, held, in_use, spent, rate_nanos, waiting, waited_ms, lingers_ms })
}

pub(crate) fn statuses(wire: wire::GetQuotasResponse) -> Decoded<Vec<ResourceStatus>> {
    list("resources", wire.resources, MAX_RESOURCES, resource_status)
}

fn resource_status(wire: wire::QuotaStatus) -> Decoded<ResourceStatus> {
    Ok(ResourceStatus {
        name: ResourceName::new(wire.resource)?,
        definition: definition(required("definition", wire.definition)?).within("definition")?,
        removed: wire.removed,
        free: wire.free,
        held: wire.held,
        in_use: wire.in_use,
        reserved: wire.reserved,
        spent: wire.spent,
        written_off: wire.written_off,
        deficit: wire.deficit,
        waiting: wire.waiting,
        renews_in_ms: wire.renews_in_ms,
        holders: list("holders", wire.holders, MAX_LIST, holder)?,
        reservations: list("reservations", wire.reservations, MAX_LISTED_RESERVATIONS, reservation)?,
    })
}

fn reservation(wire: wire::OpenReservation) -> Decoded<ReservationStatus> {
    Ok(ReservationStatus { id: wire.id.parse()?, amount: wire.amount, ttl_ms: super::millis("ttl_ms", wire.ttl_ms)? })
}

pub(crate) fn reservation_request(wire: wire::ReserveRequest) -> Decoded<ReservationRequest> {
    let ttl = |ms| Ttl::from_ms(ms).map(Ttl::as_duration);
    let action = match required("action", wire.action)? {
        reserve_request::Action::Open(it) => ReservationAction::Open {
            wanted: NewReservation {
                key: it.key.parse()?,
                amount: at_least_one("amount", it.amount)?,
                ttl: ttl(it.ttl_ms)?,
            },
            waited: span("waited_ms", it.waited_ms)?,
            patience: span("patience_ms", it.patience_ms)?,
        },
        reserve_request::Action::Extend(it) => ReservationAction::Extend(it.id.parse()?, ttl(it.ttl_ms)?),
        reserve_request::Action::Close(it) => {
            ReservationAction::Close(it.id.parse()?, up_to("used", it.used, MAX_AMOUNT)?)
        }
    };
    Ok(ReservationRequest { resource: ResourceName::new(wire.resource)?, action })
}

pub(crate) fn reservation_state(wire: wire::ReserveResponse) -> Decoded<ReservationState> {
    Ok(match wire.state {
        Some(reserve_response::State::Open(open)) => {
            let ReservationStatus { id, amount, ttl_ms } = reservation(open).within("open")?;
            ReservationState::Open { id, amount, ttl: Duration::from_millis(ttl_ms) }
        }
        Some(reserve_response::State::Closed(used)) => ReservationState::Closed { used },
        None => ReservationState::Gone,
    })
}
