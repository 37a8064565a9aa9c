//! Fills a derived table for the objects that were stored without it, or with another function (X5).
//!
//! A *pass* visits a shard's objects in the order of their keys, and stores the rows of each. The shard's note records
//! how far it has come, so that the next owner goes on from there. No index finds objects by their shard, so the shards
//! that are at the same key share their reads of keys.
//!
//! A pass that has met refused rows is repeated after a growing pause. Their parent rows may only have been late.

use super::KindTable;
use super::repair::Stored;
use crate::owner::Owner;
use futures::future::join_all;
use futures::{StreamExt, stream};
use leasehold_actors::extension::LeaseExt;
use leasehold_model::backoff::doubled;
use leasehold_model::problem::Problem;
use leasehold_objects_storage::limits::MAX_PAGE_ENTRIES;
use leasehold_objects_storage::tables::TableNote;
use leasehold_objects_storage::{Error, ObjectId, lock, problems};
use leasehold_shards::Lease;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often an idle fill looks for new shards. That costs no statement.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
const NOTE_EVERY: Duration = Duration::from_secs(2);
/// The most objects and bytes of states whose rows are derived and stored together.
const CHUNK_OBJECTS: usize = 128;
const CHUNK_BYTES: usize = 4 << 20;
/// How many states are read at a time. Each may have 4 MiB.
const LOADS_AT_ONCE: usize = 32;
/// The pauses before a pass is repeated. Each is also at least [`PAUSE_FACTOR`] times as long as the last pass took.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
const PAUSE_FACTOR: u32 = 4;
/// After so many owners have ended during a fill without progress, its function may be what ends them.
const MAX_INTERRUPTIONS: u32 = 3;
const PAUSE_AFTER_INTERRUPTIONS: Duration = Duration::from_secs(30);
/// The most refused objects of one shard that `status` names.
const MAX_NAMED: usize = 4;

/// The fill of one shard.
struct Shard {
    lease: Lease,
    note: TableNote,
    /// The note as the database has it.
    stored: Option<TableNote>,
    /// No pass runs before this time.
    paused_until: Instant,
    /// When this owner began the present pass, if it has.
    began: Option<Instant>,
    repeats: u32,
    /// The refused objects that `status` names, by key.
    named: HashMap<Arc<str>, Box<dyn Send + Sync>>,
    /// Those of `named` that the present pass has met.
    refused_again: HashSet<Arc<str>>,
}

impl Shard {
    fn new(lease: Lease, note: TableNote) -> Self {
        let mut pause = Duration::ZERO;
        if let Some(beyond_limit) = note.interruptions.checked_sub(MAX_INTERRUPTIONS) {
            pause = doubled(PAUSE_AFTER_INTERRUPTIONS, beyond_limit, LONGEST_PAUSE);
        }
        Self {
            lease,
            note,
            stored: None,
            paused_until: Instant::now() + pause,
            began: None,
            repeats: 0,
            named: HashMap::new(),
            refused_again: HashSet::new(),
        }
    }

    /// The key after which its pass goes on, if one is due.
    fn due_cursor(&self) -> Option<&Arc<str>> {
        if Instant::now() < self.paused_until {
            return None;
        }
        self.note.cursor.as_ref()
    }

    fn begin_pass(&mut self) {
        self.note = TableNote::new(&self.note.kind, &self.note.table, self.note.epoch);
        self.refused_again.clear();
        self.paused_until = Instant::now();
    }

    /// Notes the visits of a page, which has `end` as its last key unless it is the last page.
    fn note_page(&mut self, visits: Visits, end: Option<Arc<str>>) {
        if let Some(error) = visits.failure {
            tracing::debug!(shard = self.lease.shard(), %error, "a page of a fill is tried again");
            self.paused_until = Instant::now() + PAUSE_AFTER_FAILURE;
            return;
        }

        self.note.cursor = end;
        self.note.visited += visits.count;
        self.note.interruptions = 0;
        for (id, why) in visits.refusals {
            self.note_refusal(&id, &why);
        }
        if self.note.cursor.is_none() {
            self.end_pass();
        }
    }

    fn end_pass(&mut self) {
        let took = self.began.take().map_or(Duration::ZERO, |began| began.elapsed());
        let pause = doubled(FIRST_PAUSE, self.repeats, LONGEST_PAUSE).max(took * PAUSE_FACTOR);
        self.paused_until = Instant::now() + pause;
        self.repeats = self.repeats.saturating_add(1);
        self.named.retain(|key, _| self.refused_again.contains(key));
    }

    fn note_refusal(&mut self, id: &ObjectId, why: &str) {
        self.note.refused += 1;
        if self.refused_again.len() >= MAX_NAMED {
            return;
        }
        self.refused_again.insert(id.key.clone());

        let problem = Problem::new("row refused", Some(problems::name(id)), why, false);
        let handle = Box::new(self.lease.report(problem));
        if self.named.insert(id.key.clone(), handle).is_none() {
            tracing::warn!(kind = &*id.kind, key = &*id.key, why, "an object lacks its rows in a table");
        }
    }
}

/// What one page has found in one shard.
#[derive(Default)]
struct Visits {
    count: u64,
    refusals: Vec<(ObjectId, String)>,
    /// Why an object could not be visited. The page must then be repeated for this shard.
    failure: Option<Error>,
}

/// The fill of one table, for the shards of this process.
pub(super) struct Fill {
    owner: Arc<Owner>,
    table: Arc<KindTable>,
    shards: BTreeMap<u32, Shard>,
    /// How many objects each shard of the cluster had when the work began. `None` while there is no work.
    counts: Option<HashMap<u32, u64>>,
    noted_at: Instant,
    /// The progress that `status` shows.
    progress: Option<(String, Box<dyn Send + Sync>)>,
}

impl Fill {
    pub fn new(owner: Arc<Owner>, table: Arc<KindTable>) -> Self {
        Self { owner, table, shards: BTreeMap::new(), counts: None, noted_at: Instant::now(), progress: None }
    }

    /// It does not return.
    pub async fn run(mut self) {
        let mut restores = self.owner.storage.restores();
        loop {
            // A database that has gone back may have lost rows that a later note counts as filled.
            if restores.borrow_and_update().has_changed() {
                self.shards.values_mut().for_each(Shard::begin_pass);
            }

            let began = Instant::now();
            let pause = match self.step().await {
                // Pausing as long as the page took leaves half of the time to callers.
                Ok(true) => began.elapsed().min(NOTE_EVERY),
                Ok(false) => LOOK_EVERY,
                Err(error) => {
                    tracing::debug!(table = %self.table.table.name, %error, "a fill is tried again");
                    PAUSE_AFTER_FAILURE
                }
            };
            self.publish();
            sleep(pause).await;
        }
    }

    /// Visits one page of keys. Returns whether there was any to visit.
    async fn step(&mut self) -> Result<bool, Error> {
        self.follow_leases().await;
        for shard in self.shards.values_mut() {
            if shard.note.cursor.is_none() && shard.note.refused > 0 && Instant::now() >= shard.paused_until {
                shard.begin_pass();
            }
        }

        let cursor = if self.owner.is_unwritable(&self.table) {
            None
        } else {
            self.shards.values().filter_map(Shard::due_cursor).min().cloned()
        };
        if cursor.is_none() || self.noted_at.elapsed() >= NOTE_EVERY {
            self.store_notes(|_| true).await;
            self.noted_at = Instant::now();
        }

        match cursor {
            Some(cursor) => self.visit_page(&cursor).await.map(|()| true),
            None => {
                self.counts = None;
                Ok(false)
            }
        }
    }

    /// Forgets the shards that have left, and continues the notes of new ones.
    async fn follow_leases(&mut self) {
        let storage = &self.owner.storage;
        let mut leases = BTreeMap::from_iter(storage.loaded_leases().into_iter().map(|lease| (lease.shard(), lease)));
        self.shards.retain(|number, shard| leases.get(number).is_some_and(|it| it.epoch() == shard.lease.epoch()));
        leases.retain(|number, _| !self.shards.contains_key(number));

        let KindTable { kind, table, .. } = &*self.table;
        let notes = join_all(leases.values().map(|lease| storage.inherit_note(lease, kind, table))).await;
        for ((number, lease), note) in leases.into_iter().zip(notes) {
            match note {
                Ok(note) => drop(self.shards.insert(number, Shard::new(lease, note))),
                Err(error) => tracing::debug!(shard = number, %error, "the note on a table is read again later"),
            }
        }
        self.store_notes(|shard| shard.stored.is_none()).await;
    }

    /// Stores the changed notes of the shards that `is_meant` selects. One that fails is stored by a later call.
    async fn store_notes(&mut self, is_meant: impl Fn(&Shard) -> bool) {
        let storage = &self.owner.storage;
        let changed = self.shards.values_mut().filter(|it| is_meant(it) && it.stored.as_ref() != Some(&it.note));
        let store = async |shard: &mut Shard| match storage.store_note(&shard.lease, &shard.note).await {
            Ok(()) => shard.stored = Some(shard.note.clone()),
            Err(error) => tracing::debug!(shard = shard.lease.shard(), %error, "the note on a table is stored later"),
        };

        let mut stores = Vec::new();
        for shard in changed {
            stores.push(store(shard));
        }
        join_all(stores).await;
    }

    async fn keys_after(&self, cursor: &str) -> Result<Vec<Arc<str>>, Error> {
        let after = if cursor.is_empty() { None } else { Some(cursor) };
        self.owner.storage.keys(&self.table.kind, after, MAX_PAGE_ENTRIES, self.owner.storage.deadline()).await
    }

    async fn count_objects(&self) -> Result<HashMap<u32, u64>, Error> {
        let mut counts = HashMap::new();
        let mut cursor = Arc::from("");
        loop {
            let keys = self.keys_after(&cursor).await?;
            for key in &keys {
                *counts.entry(self.owner.shards.shard_of(key)).or_default() += 1;
            }
            let Some(last) = keys.get(MAX_PAGE_ENTRIES as usize - 1) else { return Ok(counts) };
            cursor = last.clone();
        }
    }

    /// Visits the next keys for the shards whose passes are at `cursor`.
    async fn visit_page(&mut self, cursor: &Arc<str>) -> Result<(), Error> {
        if self.counts.is_none() {
            self.counts = Some(self.count_objects().await?);
        }

        // The page ends where the next shards are, so that all of them go on together.
        let mut keys = self.keys_after(cursor).await?;
        let mut end = keys.get(MAX_PAGE_ENTRIES as usize - 1).cloned();
        if let Some(next) = self.shards.values().filter_map(Shard::due_cursor).filter(|it| *it > cursor).min()
            && let Some(position) = keys.iter().position(|key| key > next)
        {
            keys.truncate(position);
            end = Some(next.clone());
        }

        let numbers =
            Vec::from_iter(self.shards.iter().filter(|(_, it)| it.due_cursor() == Some(cursor)).map(|it| *it.0));
        let mut objects = Vec::new();
        for key in keys {
            let number = self.owner.shards.shard_of(&key);
            if numbers.binary_search(&number).is_ok() {
                objects.push((self.shards[&number].lease.clone(), ObjectId { kind: self.table.kind.clone(), key }));
            }
        }
        if !objects.is_empty() {
            // The holds of a new shard decide whose rows may be derived.
            for number in &numbers {
                self.owner.storage.await_holds(&self.shards[number].lease).await;
            }
            self.note_beginning(&numbers).await;
            self.publish();
        }

        let mut visits = visit_objects(&self.owner, &self.table, objects).await?;
        for (number, shard) in self.shards.iter_mut().filter(|(number, _)| numbers.binary_search(number).is_ok()) {
            shard.note_page(visits.remove(number).unwrap_or_default(), end.clone());
        }

        // An owner's first progress is stored at once, so that an ordinary move does not count as an interruption.
        self.store_notes(|shard| shard.stored.as_ref().is_some_and(|it| it.interruptions > 0)).await;
        Ok(())
    }

    /// Records that this owner begins to fill these shards. Unless it makes progress, that counts as an interruption.
    async fn note_beginning(&mut self, numbers: &[u32]) {
        let mut beginners = HashSet::new();
        for (number, shard) in &mut self.shards {
            if shard.began.is_none() && numbers.binary_search(number).is_ok() {
                shard.began = Some(Instant::now());
                shard.note.interruptions = shard.note.interruptions.saturating_add(1);
                beginners.insert(*number);
            }
        }
        self.store_notes(|shard| beginners.contains(&shard.lease.shard())).await;
    }

    /// Tells the commits which shards are complete, and `status` how far the others are.
    fn publish(&mut self) {
        let complete = self.shards.values().filter(|it| it.note.is_complete());
        *lock(&self.table.complete) = complete.map(|it| (it.lease.shard(), it.lease.epoch())).collect();

        let Some((lease, problem)) = self.progress() else {
            self.progress = None;
            return;
        };
        if self.progress.as_ref().is_none_or(|(shown, _)| *shown != problem.advice) {
            let advice = problem.advice.clone();
            self.progress = Some((advice, Box::new(lease.report(problem))));
        }
    }

    /// What `status` should show of the passes that are under way, and a lease through which to report it.
    fn progress(&self) -> Option<(&Lease, Problem)> {
        let name = &self.table.table.name;
        let unfinished = Vec::from_iter(self.shards.values().filter(|it| it.note.cursor.is_some()));
        let lease = &unfinished.first()?.lease;

        if let Some(paused) =
            unfinished.iter().find(|it| it.began.is_none() && it.note.interruptions >= MAX_INTERRUPTIONS)
        {
            let count = paused.note.interruptions;
            let advice = format!(
                "{count} owners have ended while they filled {name}; look at its function. It is tried again later"
            );
            return Some((lease, Problem::new("table fill paused", None, &advice, false)));
        }

        let counts = self.counts.as_ref()?;
        let visited: u64 = unfinished.iter().map(|it| it.note.visited).sum();
        let total: u64 = unfinished.iter().filter_map(|it| counts.get(&it.lease.shard())).sum();
        let advice = format!("{name}: {visited} of {} objects in {} shards", total.max(visited), unfinished.len());
        Some((lease, Problem::note("table filling", None, &advice)))
    }
}

/// Stores the rows of `objects`, and returns what it has found in each shard.
async fn visit_objects(
    owner: &Arc<Owner>,
    table: &KindTable,
    objects: Vec<(Lease, ObjectId)>,
) -> Result<HashMap<u32, Visits>, Error> {
    let storage = Arc::clone(&owner.storage);
    let load = move |(lease, id): (Lease, ObjectId)| {
        let storage = Arc::clone(&storage);
        // A task goes on while this function awaits a chunk, so that its deadline does not pass meanwhile.
        tokio::spawn(async move { (storage.load(&lease, &id, storage.deadline()).await, lease, id) })
    };
    let mut loads = stream::iter(objects).map(load).buffered(LOADS_AT_ONCE);

    let mut visits = HashMap::<u32, Visits>::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    while let Some(loaded) = loads.next().await {
        let (row, lease, id) = loaded.map_err(|why| Error::Unreachable(why.to_string()))?;
        visits.entry(lease.shard()).or_default().count += 1;
        match row.map(|it| it.state) {
            Ok(Some(state)) => {
                bytes += state.as_bytes().len();
                chunk.push(Stored { lease, id, state });
            }
            // It was deleted meanwhile, together with its rows.
            Ok(None) => {}
            Err(Error::InvalidState(why)) => visits.entry(lease.shard()).or_default().refusals.push((id, why)),
            Err(error) => visits.entry(lease.shard()).or_default().failure = Some(error),
        }

        if chunk.len() >= CHUNK_OBJECTS || bytes >= CHUNK_BYTES {
            visit_chunk(owner, table, &std::mem::take(&mut chunk), &mut visits).await?;
            bytes = 0;
        }
    }
    visit_chunk(owner, table, &chunk, &mut visits).await?;
    Ok(visits)
}

async fn visit_chunk(
    owner: &Owner,
    table: &KindTable,
    chunk: &[Stored],
    visits: &mut HashMap<u32, Visits>,
) -> Result<(), Error> {
    for (object, refusal) in chunk.iter().zip(owner.fill_objects(table, chunk).await?) {
        let of_shard = visits.entry(object.lease.shard()).or_default();
        match refusal {
            Ok(None) => {}
            Ok(Some(why)) => of_shard.refusals.push((object.id.clone(), why)),
            Err(error) => of_shard.failure = Some(error),
        }
    }
    Ok(())
}
