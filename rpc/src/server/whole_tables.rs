//! Routing for watchers that take no differences.

use crate::routing::{Updates, tables};
use futures::StreamExt;
use leasehold_model::routing::Update;
use std::time::Duration;

/// The pause after each table, per tunnel record in it: 100 ms at 10,000. Many changes then share one table.
const PAUSE_PER_TUNNEL: Duration = Duration::from_micros(10);

/// A whole table for each change, or for several. `members` says whether the watcher is sent the tunnel records.
pub(super) fn whole_tables(updates: Updates, members: bool) -> Updates {
    let tables = futures::stream::unfold((tables(updates), Duration::ZERO), move |(mut tables, pause)| async move {
        if members && pause >= Duration::from_millis(1) {
            tokio::time::sleep(pause).await;
        }
        let table = tables.next().await?;
        let tunnels = table.as_ref().map_or(0, |table| table.members.tunnels.len());
        let pause = PAUSE_PER_TUNNEL * u32::try_from(tunnels).unwrap_or(u32::MAX);
        Some((table.map(|table| Update::Table(table).into()), (tables, pause)))
    });
    tables.boxed()
}
