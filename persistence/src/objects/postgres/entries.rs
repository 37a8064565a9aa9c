//! Entries in PostgreSQL.

use super::{PostgresObjectStore, each, fenced};
use crate::objects::Error;
use crate::objects::effects::Receipt;
use crate::objects::entries::{Entry, EntryStore, Page, PageRead, Place};
use async_trait::async_trait;
use sqlx::query_as;

/// Whether the fence is the reader's, the life and the last number; then the places, receipts, totals and values.
/// pages.sql explains the totals.
type PageColumns = (bool, i64, i64, Vec<String>, Vec<i64>, Vec<i64>, Vec<Option<String>>);

/// `None` if the reader's fence is not the recorded one.
fn page(row: PageColumns) -> Option<Page> {
    let (is_owner, life, last, places, receipts, totals, values) = row;
    if !is_owner {
        return None;
    }

    // The rows almost always come in order, but an aggregate does not promise that.
    let mut rows = Vec::from_iter(totals.into_iter().zip(places.into_iter().zip(receipts).zip(values)));
    rows.sort_by_key(|(total, _)| *total);

    let mut entries = Vec::with_capacity(rows.len());
    let mut previous_total = 0;
    for (total, ((place, receipt), value)) in rows {
        let bytes = total.abs_diff(previous_total) as usize;
        previous_total = total;
        entries.push(Entry { place: Place(place), receipt, bytes, value: value.map(Into::into) });
    }
    Some(Page { life, last: last.unsigned_abs(), entries })
}

#[async_trait]
impl EntryStore for PostgresObjectStore {
    async fn pages(&self, namespace: &str, reads: &[&PageRead]) -> Result<Vec<Option<Page>>, Error> {
        let fences = each(reads, |it| &it.fence);
        let statement = fenced(include_str!("pages.sql"), namespace, &fences)
            .bind(each(reads, |it| &*it.id.kind))
            .bind(each(reads, |it| &*it.id.key))
            .bind(each(reads, |it| &*it.of.name))
            .bind(each(reads, |it| it.places.start.0.as_str()))
            .bind(each(reads, |it| it.places.end.0.as_str()))
            .bind(each(reads, |it| it.reverse))
            .bind(each(reads, |it| i64::from(it.limit)))
            .bind(each(reads, |it| i64::try_from(it.max_bytes).unwrap_or(i64::MAX)));

        let bytes = reads.iter().map(|it| it.max_bytes).fold(0, usize::saturating_add);
        let Some(rows) = self.transfer_fenced(&fences, true, &self.readers, statement, bytes).await? else {
            return Ok(vec![None; reads.len()]);
        };
        Ok(rows.into_iter().map(page).collect())
    }

    async fn remove_ended_lives(&self, limit: u32) -> Result<bool, Error> {
        if !self.is_there(&self.effects).await? {
            return Ok(false);
        }
        let statement = query_as(include_str!("remove_lives.sql")).bind(i64::from(limit));
        Ok(self.run_on(&self.effects, &self.writers, statement, 0).await?.pop() == Some((true,)))
    }

    async fn first_ended_life(&self, from: Receipt) -> Result<Option<Receipt>, Error> {
        if !self.is_there(&self.effects).await? {
            return Ok(None);
        }
        let statement = query_as("SELECT life FROM ended_lives WHERE life >= $1 ORDER BY life LIMIT 1").bind(from);
        Ok(self.run_on(&self.effects, &self.readers, statement, 0).await?.pop().map(|(life,)| life))
    }
}
