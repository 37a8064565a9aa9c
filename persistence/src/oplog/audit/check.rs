//! Runs an audit: reads every oplog of a store, has `walk` check it, and adds the results up in a [`Report`].

use super::report::MAX_FINDINGS;
use super::walk::{Found, Seen, Walk};
use super::{ChunkPart, Damage, Depth, Finding, Kind, Layers, Part, Reader, Report, Rule};
use crate::oplog::{EntryIndex, Error};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// Names in one page.
const NAMES: u32 = 1024;
/// Entries in one page.
const ENTRIES: u32 = 512;
/// How often the check of one oplog is tried, if its life or its database file keeps changing meanwhile.
const ATTEMPTS: u32 = 16;

/// Which oplogs to check, and where an operator's intervention explains a falling epoch.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The oplogs to check. If this is empty, all are checked.
    pub only: Vec<String>,
    /// The oplogs whose writer an operator has replaced with `OplogAudit::clear`. Each has the indexes that were its
    /// next index when that was done. The epoch is allowed to fall at those indexes.
    pub cleared: BTreeMap<String, BTreeSet<u64>>,
}

/// Checks the store's oplogs. `progress` gets the report so far after each one.
///
/// # Errors
/// [`Error::Unavailable`] if the store cannot be read, [`Error::Corrupt`] if it is not a valid store, and
/// [`Error::Invalid`] if `only` names a missing oplog. Problems in records and entries are not returned as errors. They
/// are listed in the report.
pub async fn check(
    layers: Layers<'_>,
    options: &Options,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<Report, Error> {
    let mut report = Report::default();
    let store = layers.store;
    if !options.only.is_empty() {
        for name in &options.only {
            let seen = walk(layers, name, options.cleared.get(name)).await?;
            let absent = || Error::Invalid(format!("{}: there is no oplog {name:?}", store.place()));
            take(&mut report, name, seen.ok_or_else(absent)?);
            progress(&report);
        }
        return Ok(report);
    }

    for what in store.faults().await? {
        report.find(Finding { rule: Rule::Readable, agent: None, index: None, writer: None, what });
    }

    let mut after = None;
    loop {
        let names = store.names(after.as_deref(), NAMES).await?;
        let Some(last) = names.last().cloned() else { return Ok(report) };
        let walks = names.into_iter().map(|name| async move {
            let seen = walk(layers, &name, options.cleared.get(&name)).await?;
            Ok::<_, Error>((name, seen))
        });
        let mut walks = stream::iter(walks).buffered(store.width().max(1));
        while let Some((name, seen)) = walks.try_next().await? {
            // A record is never deleted, so it can vanish only if somebody empties the store.
            let vanished = || Seen::broken(None, Rule::Readable, "its record went away while the store was read");
            take(&mut report, &name, seen.unwrap_or_else(vanished));
            progress(&report);
        }
        after = Some(last);
    }
}

/// Adds the results of the oplog `name` to `report`.
fn take(report: &mut Report, name: &str, seen: Seen) {
    let kind = name.split_once('/').map_or(name, |(kind, _)| kind);
    report.total.add(&seen.usage);
    report.by.entry(Kind::Type(kind.to_owned())).or_default().add(&seen.usage);
    if let Some(shard) = seen.shard {
        report.by.entry(Kind::Shard(shard)).or_default().add(&seen.usage);
    }
    if seen.usage.oplogs > 0 && report.largest.as_ref().is_none_or(|(_, most)| seen.usage.bytes > *most) {
        report.largest = Some((name.to_owned(), seen.usage.bytes));
    }

    report.greatest_epoch = report.greatest_epoch.max(seen.greatest_epoch);
    if seen.unsettled {
        report.unsettled.push(name.to_owned());
    }
    if let Some(why) = seen.unread {
        report.left_unread += 1;
        if report.unread.len() < MAX_FINDINGS {
            report.unread.push((name.to_owned(), why));
        }
    }

    let omitted = seen.found - seen.findings.len() as u64;
    for Found { rule, index, writer, what } in seen.findings {
        report.find(Finding { rule, agent: Some(name.to_owned()), index, writer, what });
    }
    report.found += omitted;
}

/// Checks one oplog to its end. Returns `None` if it does not exist.
async fn walk(layers: Layers<'_>, name: &str, cleared: Option<&BTreeSet<u64>>) -> Result<Option<Seen>, Error> {
    for _ in 0..ATTEMPTS {
        let mut reader = layers.read(name, EntryIndex(1), Depth::Heads);
        let Some(first) = reader.part(ENTRIES).await? else { return Ok(None) };
        if let Some(seen) = walk_parts(layers, name, &mut reader, first, cleared).await? {
            return Ok(Some(seen));
        }
    }
    Ok(Some(Seen { unsettled: true, ..Seen::default() }))
}

/// One attempt of [`walk`], starting with the part `first`. Returns `None` if the oplog's life or database file
/// changed, so that its parts do not belong together.
async fn walk_parts(
    layers: Layers<'_>,
    name: &str,
    reader: &mut Reader<'_>,
    first: Part,
    cleared: Option<&BTreeSet<u64>>,
) -> Result<Option<Seen>, Error> {
    let life = first.life();
    let (_, base) = life;
    let mut walk = Walk::new(base.unwrap_or(EntryIndex(1)), cleared.cloned().unwrap_or_default());
    let mut part = first;
    loop {
        let more = part.more;
        // These findings are false if the oplog has begun a new life meanwhile. That does no harm: a part with chunks
        // is never the last one, so the next part reveals the new life, and this attempt is discarded.
        for (index, what) in misdirected_keys(layers, name, &part.chunks).await? {
            walk.seen.find(Rule::KeysFound, Some(index), None, what);
        }

        let record = walk.part(part);
        if more.is_none() {
            walk.end(record);
            return Ok(Some(walk.seen));
        }

        part = match reader.part(ENTRIES).await? {
            Some(part) if part.life() == life => part,
            Some(_) | None => return Ok(None),
        };
    }
}

/// Archived entries whose idempotency keys do not lead to them any more.
async fn misdirected_keys(
    layers: Layers<'_>,
    name: &str,
    chunks: &[Result<ChunkPart, Damage>],
) -> Result<Vec<(u64, String)>, Error> {
    let mut misdirected = Vec::new();
    for entries in chunks.iter().flatten().filter_map(|chunk| chunk.entries.as_ref().ok()) {
        let keyed = entries.iter().filter_map(|read| Some((read.entry.index, read.entry.entry.key.as_deref()?)));
        let (indexes, keys): (Vec<_>, Vec<_>) = keyed.unzip();
        if keys.is_empty() {
            continue;
        }

        let positions = layers.store.positions(name, &keys).await?;
        for ((index, key), found) in indexes.into_iter().zip(keys).zip(positions) {
            if found != Some(index) {
                let to = found.map_or_else(|| "nothing".to_owned(), |at| format!("entry {}", at.0));
                misdirected.push((index.0, format!("its idempotency key {key:?} leads to {to}")));
            }
        }
    }
    Ok(misdirected)
}

#[cfg(test)]
mod tests {
    use super::super::walk::tests::{read, record, writer};
    use super::super::{ChunkPage, OplogAudit, Page, Usage};
    use super::*;
    use crate::oplog::layers::{Chunk, Content, chunk};
    use crate::oplog::{EntryKind, NewEntry, Writer};
    use async_trait::async_trait;
    use leasehold_model::AgentId;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// What is odd about a store with one oplog of four entries, two of which are archived under the keys `1` and `2`.
    #[derive(Clone, Copy, PartialEq)]
    enum Odd {
        Nothing,
        /// It has moved to another file whenever it is looked at again.
        NeverStill,
        /// Its archived keys lead nowhere.
        KeysLost,
        /// It moves to another file while its keys are looked up.
        MovesOnce,
    }

    struct Fake(Odd, AtomicU64);

    #[async_trait]
    impl OplogAudit for Fake {
        fn place(&self) -> String {
            "here".into()
        }
        async fn faults(&self) -> Result<Vec<String>, Error> {
            Ok(Vec::new())
        }
        async fn count(&self) -> Result<u64, Error> {
            Ok(1)
        }
        async fn names(&self, after: Option<&str>, _: u32) -> Result<Vec<String>, Error> {
            Ok(after.is_none().then(|| "counter/a".to_owned()).into_iter().collect())
        }
        async fn page(&self, _: &str, from: EntryIndex, _: Depth, _: u32) -> Result<Option<Page>, Error> {
            let restless = self.0 == Odd::NeverStill;
            let source = self.1.fetch_add(restless.into(), Ordering::Relaxed);
            let mut record = record(writer(1, 1), 5).expect("a record");
            record.primary_from = EntryIndex(if restless { 1 } else { 3 });
            let index = from.max(record.primary_from).0;
            let more = (restless || index < 4).then_some(EntryIndex(index.saturating_add(1)));
            Ok(Some(Page { record: Ok(record), entries: vec![read(index, writer(1, 1), None)], more, source }))
        }
        async fn chunks(&self, _: &str, _: EntryIndex, _: u32) -> Result<Option<ChunkPage>, Error> {
            let (first, last, source) = (EntryIndex(1), EntryIndex(2), self.1.load(Ordering::Relaxed));
            let entry = |key: &str| NewEntry { kind: EntryKind::Invocation, key: Some(key.into()), body: Vec::new() };
            let (one, two) = (entry("1"), entry("2"));
            let agent = AgentId::new("counter/a").expect("an agent's id");
            let bytes = chunk::encode(&agent, first, [(writer(1, 1), &one), (writer(1, 1), &two)]);
            let chunks = vec![Ok(Chunk { first, last, content: Content::Inline(bytes) })];
            Ok(Some(ChunkPage { base: first, primary_from: EntryIndex(3), chunks, source }))
        }
        async fn positions(&self, _: &str, keys: &[&str]) -> Result<Vec<Option<EntryIndex>>, Error> {
            let moves = self.0 == Odd::MovesOnce && self.1.swap(1, Ordering::Relaxed) == 0;
            let lost = moves || self.0 == Odd::KeysLost;
            Ok(keys.iter().map(|key| key.parse().ok().filter(|_| !lost).map(EntryIndex)).collect())
        }
        async fn clear(&self, _: &str, _: Writer, _: Writer) -> Result<bool, Error> {
            Ok(false)
        }
    }

    async fn checked(odd: Odd) -> Report {
        let store = Fake(odd, AtomicU64::new(0));
        check(Layers::indexed(&store), &Options::default(), &mut |_| ()).await.unwrap()
    }

    #[tokio::test]
    async fn nothing_is_said_of_an_oplog_that_never_stands_still() {
        let report = checked(Odd::NeverStill).await;
        assert_eq!((report.unsettled.as_slice(), report.found), (["counter/a".to_owned()].as_slice(), 0));
        assert!(!report.proven());
    }

    #[tokio::test]
    async fn archived_keys_must_lead_to_their_entries_in_the_life_that_is_read() {
        for odd in [Odd::Nothing, Odd::MovesOnce] {
            let report = checked(odd).await;
            assert!(report.proven(), "{report:#?}");
            assert_eq!((report.total.entries, report.total.archived), (4, 2));
        }
        let report = checked(Odd::KeysLost).await;
        let found: Vec<_> = report.findings.iter().map(|found| (found.rule, found.index)).collect();
        assert_eq!(found, [(Rule::KeysFound, Some(1)), (Rule::KeysFound, Some(2))]);
    }

    /// All are counted; the first hundred are told.
    #[test]
    fn what_is_found_and_what_cannot_be_read_is_counted_beyond_what_is_told() {
        let mut report = Report::default();
        let mut damaged = Seen::default();
        for _ in 0..=MAX_FINDINGS {
            damaged.find(Rule::Readable, None, None, "damage");
            take(&mut report, "counter/far", Seen { unread: Some("away".into()), ..Seen::default() });
        }
        assert_eq!((damaged.findings.len(), damaged.found), (MAX_FINDINGS, MAX_FINDINGS as u64 + 1));
        take(&mut report, "counter/a", damaged);
        take(&mut report, "counter/b", Seen::broken(None, Rule::Contiguous, "a gap"));
        let (told, all) = (MAX_FINDINGS, MAX_FINDINGS as u64 + 1);
        assert_eq!((report.findings.len(), report.found), (told, all + 1));
        assert_eq!((report.unread.len(), report.left_unread), (told, all));
    }

    #[test]
    fn the_largest_oplog_is_one_that_is_there_and_the_first_of_equals() {
        let mut report = Report::default();
        for (name, oplogs, bytes) in [("k/gone", 0, 0), ("k/a", 1, 7), ("k/b", 1, 7), ("k/c", 1, 3)] {
            take(&mut report, name, Seen { usage: Usage { oplogs, bytes, ..Usage::default() }, ..Seen::default() });
        }
        assert_eq!(report.largest, Some(("k/a".into(), 7)));
        let mut report = Report::default();
        take(&mut report, "k/gone", Seen::default());
        assert_eq!(report.largest, None);
    }
}
