//! Routing updates. A server encodes each once for all watchers, and a client turns them into whole tables.

use crate::client::unusable;
use crate::{encode, wire};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use leasehold_model::InvalidValue;
use leasehold_model::error::CallError;
use leasehold_model::membership::Routing;
use leasehold_model::routing::{Difference, Update};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The most updates that are applied in one step. Only those that have arrived already are taken.
const MAX_BATCH: usize = 1024;

/// A table, then differences. Another table may come at any time.
pub type Updates = BoxStream<'static, Result<SharedUpdate, CallError>>;

/// Whole tables, each with its members.
pub type Routings = BoxStream<'static, Result<Routing, CallError>>;

/// The last table that a manager knows. It is stale: a leader may have changed it since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastRouting {
    /// The table and its members.
    pub routing: Routing,
    /// How long ago a leader gave it out.
    pub age: Duration,
}

/// An update whose clones share its encoding.
#[derive(Debug, Clone)]
pub struct SharedUpdate(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    update: Update,
    /// Without members, and with them.
    encoded: [OnceLock<wire::WatchRoutingTableResponse>; 2],
}

impl From<Update> for SharedUpdate {
    fn from(update: Update) -> Self {
        Self(Arc::new(Shared { update, encoded: Default::default() }))
    }
}

impl SharedUpdate {
    /// What it says.
    #[must_use]
    pub fn update(&self) -> &Update {
        &self.0.update
    }

    pub(crate) fn encoded(&self, members: bool) -> wire::WatchRoutingTableResponse {
        self.0.encoded[usize::from(members)].get_or_init(|| encode::routing::update(self.update(), members)).clone()
    }
}

/// Only the tables and differences.
pub(crate) fn without_failures(updates: Updates) -> Updates {
    updates.try_filter(|it| future::ready(!matches!(it.update(), Update::Failures(_)))).boxed()
}

/// Applies `updates` and yields whole tables. Updates that arrive together yield one table.
///
/// The stream ends after its first error. A gap between revisions is one: open the watch again to get a fresh table.
#[must_use]
pub fn tables(updates: Updates) -> Routings {
    let batches = stream::unfold(Some((without_failures(updates).ready_chunks(MAX_BATCH), None)), |open| async move {
        let (mut batches, mut current) = open?;
        let mut received = Vec::new();
        let lost = batches.next().await?.into_iter().try_for_each(|update| update.map(|it| received.push(it)));
        let applied = apply(&mut current, &received).map_err(|invalid| unusable(invalid.within("difference")));
        let table = current.clone().filter(|_| applied.is_ok() && !received.is_empty());
        let error = applied.and(lost).err();
        let open = error.is_none().then_some((batches, current));
        Some((stream::iter([table.map(Ok), error.map(Err)]), open))
    });
    batches.flatten().filter_map(future::ready).boxed()
}

fn apply(current: &mut Option<Routing>, updates: &[SharedUpdate]) -> Result<(), InvalidValue> {
    let mut sum: Option<Difference> = None;
    for update in updates {
        match (update.update(), &mut sum) {
            (Update::Table(table), _) => (*current, sum) = (Some(table.clone()), None),
            (Update::Difference(next), Some(sum)) => sum.append(next)?,
            (Update::Difference(first), None) => sum = Some(first.clone()),
            (Update::Failures(_), _) => {}
        }
    }
    if let Some(sum) = sum {
        let no_table = || InvalidValue::new("base_revision", sum.base.0, "a table before the first difference");
        *current = Some(sum.apply(current.as_ref().ok_or_else(no_table)?)?);
    }
    Ok(())
}
