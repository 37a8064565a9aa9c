//! Knows the application's live instances, their connections, and why the last instance of a key has ended.
//!
//! The application reports only the keys that have changed, and this keeps the whole list. So an operator gets an
//! answer without any work of the application, also while it hangs.
//!
//! An instance may have ended unseen: in another process, or together with the application. So an owner says since when
//! it knows of all ends of a key, and reports no end from before that time as the last one.

use hashlink::LinkedHashMap;
use leasehold_objects_storage::{Error, ObjectId, limits, lock};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex};

/// The most keys whose instances are known. Further ones are not counted.
const MAX_KEYS: usize = 250_000;
/// The most keys whose last end is remembered. The oldest end is forgotten first.
const MAX_LAST_ENDS: usize = 10_000;
/// The most kinds that are known to have live objects.
const MAX_KINDS: usize = 4096;
/// The most rooms in one answer to a [`RoomSelection`].
const MAX_ROOMS: u32 = 10_001;
/// The most bytes in each text of an end.
const MAX_TEXT_BYTES: usize = 500;
/// How many of the largest rooms are listed.
const MAX_LARGEST: usize = 10;

/// What a key, or all keys of a kind, have in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveCounts {
    /// A key has more than one only while its former instance is still ending.
    pub instances: u64,
    /// The connections of those instances.
    pub connections: u64,
}

impl LiveCounts {
    const fn add(&mut self, other: Self) {
        self.instances = self.instances.saturating_add(other.instances);
        self.connections = self.connections.saturating_add(other.connections);
    }
}

/// Why an instance has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceEnd {
    /// One of the words that docs/internals/holder.md lists, such as `idle` or `failed`.
    pub cause: String,
    /// The step that has failed, if one has.
    pub step: Option<String>,
    /// The type and the text of that step's error.
    pub error: Option<String>,
    /// When the end was reported. The application leaves it out.
    #[serde(default)]
    pub at_ms: i64,
}

/// What the application reports of a key that has changed.
#[derive(Debug, Deserialize)]
pub struct InstanceChange {
    /// The object's kind.
    pub kind: Arc<str>,
    /// The object's key.
    pub key: Arc<str>,
    /// What the key has now.
    #[serde(flatten)]
    pub counts: LiveCounts,
    /// The latest end since the last report, if an instance has ended.
    pub ended: Option<InstanceEnd>,
}

/// What an owner knows of one live object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveStatus {
    /// What it has now.
    #[serde(flatten)]
    pub counts: LiveCounts,
    /// Why its last instance has ended, if that is known.
    pub last_end: Option<InstanceEnd>,
    /// The owner knows of no end before this time. `None` if the kind has no live objects. Owners of 0.1.7 do not
    /// say.
    #[serde(default)]
    pub known_since_ms: Option<i64>,
}

/// Which live objects of a kind to list. They are ordered by the bytes of their keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RoomSelection {
    /// Their kind.
    pub kind: Arc<str>,
    /// What their keys begin with.
    pub prefix: Arc<str>,
    /// The last key of the page before. Empty at first.
    pub after: Arc<str>,
    /// The most that are listed, up to 10,001.
    pub limit: u32,
}

/// A live object that is in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// Its kind.
    pub kind: Arc<str>,
    /// Its key.
    pub key: Arc<str>,
    /// How many connections it has.
    pub connections: u64,
}

/// The live objects of one executor, or of several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveSummary {
    /// The sums of each kind that has an instance.
    pub kinds: BTreeMap<Arc<str>, LiveCounts>,
    /// The objects with the most connections. The largest is first.
    pub largest: Vec<Room>,
}

impl LiveSummary {
    /// Adds the objects of another executor.
    pub fn add(&mut self, other: Self) {
        for (kind, counts) in other.kinds {
            self.kinds.entry(kind).or_default().add(counts);
        }
        for room in other.largest {
            self.rank(room);
        }
    }

    /// Lists `room` if it is among the largest. Rooms of one size are ordered by name, so that the list is steady.
    fn rank(&mut self, room: Room) {
        fn order(room: &Room) -> (Reverse<u64>, &str, &str) {
            (Reverse(room.connections), &room.kind, &room.key)
        }
        let place = self.largest.partition_point(|other| order(other) < order(&room));
        self.largest.insert(place, room);
        self.largest.truncate(MAX_LARGEST);
    }
}

#[derive(Default)]
struct Known {
    /// `None` until the connected application has reported. A client need not report.
    counts: Option<BTreeMap<ObjectId, LiveCounts>>,
    /// The kinds that have live objects.
    kinds: BTreeSet<Arc<str>>,
    /// The oldest is first.
    last_ends: LinkedHashMap<ObjectId, InstanceEnd>,
    /// Ends before this time may be missing from `last_ends`.
    complete_since_ms: i64,
}

#[derive(Default)]
pub(crate) struct Instances(Mutex<Known>);

impl Instances {
    pub(super) fn add_kinds(&self, kinds: Vec<Arc<str>>) {
        let known = &mut lock(&self.0).kinds;
        for kind in kinds {
            if known.len() < MAX_KINDS && limits::check_name("kind", &kind).is_ok() {
                known.insert(kind);
            }
        }
    }

    pub(super) fn apply(&self, changes: Vec<InstanceChange>, at_ms: i64) {
        let known = &mut *lock(&self.0);
        let all = known.counts.get_or_insert_default();

        for InstanceChange { kind, key, counts, ended } in changes {
            let id = ObjectId { kind, key };
            if limits::check_name("kind", &id.kind).and(limits::check_keys(&id, None)).is_err() {
                continue;
            }

            if let Some(end) = ended {
                known.last_ends.insert(id.clone(), bounded(&end, at_ms));
                if known.last_ends.len() > MAX_LAST_ENDS
                    && let Some((_, oldest)) = known.last_ends.pop_front()
                {
                    known.complete_since_ms = oldest.at_ms;
                }
            }

            all.remove(&id);
            if counts != LiveCounts::default() && all.len() < MAX_KEYS {
                all.insert(id, counts);
            }
        }
    }

    /// Removes the text of the error with which the last instance of `id` has ended.
    pub(super) fn erase_error(&self, id: &ObjectId) {
        if let Some(end) = lock(&self.0).last_ends.get_mut(id) {
            end.error = None;
        }
    }

    /// Forgets the instances of an application that has disconnected. It has not reported how they ended.
    pub fn forget(&self, now_ms: i64) {
        *lock(&self.0) = Known { complete_since_ms: now_ms, ..Known::default() };
    }

    /// What is known of `id`, whose shard this process has held since `owned_since_ms`.
    pub fn status(&self, id: &ObjectId, owned_since_ms: i64) -> Result<LiveStatus, Error> {
        let known = lock(&self.0);
        let counts = known.counts.as_ref().ok_or_else(unreported)?.get(id).copied().unwrap_or_default();

        let since_ms = owned_since_ms.max(known.complete_since_ms);
        let end = known.last_ends.get(id);
        let is_live = known.kinds.contains(&id.kind) || counts.instances > 0 || end.is_some();
        let last_end = end.filter(|it| it.at_ms >= since_ms).cloned();
        Ok(LiveStatus { counts, last_end, known_since_ms: is_live.then_some(since_ms) })
    }

    pub fn rooms(&self, RoomSelection { kind, prefix, after, limit }: RoomSelection) -> Result<Vec<Room>, Error> {
        let known = lock(&self.0);
        let all = known.counts.as_ref().ok_or_else(unreported)?;

        let id = |key: &Arc<str>| ObjectId { kind: kind.clone(), key: key.clone() };
        let start = if after < prefix { Bound::Included(id(&prefix)) } else { Bound::Excluded(id(&after)) };
        let later = all.range((start, Bound::Unbounded));
        let selected = later.take_while(|(id, _)| id.kind == kind && id.key.starts_with(&*prefix));

        let mut rooms = Vec::new();
        for (id, counts) in selected.take(limit.min(MAX_ROOMS) as usize) {
            rooms.push(Room { kind: kind.clone(), key: id.key.clone(), connections: counts.connections });
        }
        Ok(rooms)
    }

    pub fn summary(&self) -> Result<LiveSummary, Error> {
        let mut summary = LiveSummary::default();
        for (ObjectId { kind, key }, counts) in lock(&self.0).counts.as_ref().ok_or_else(unreported)? {
            summary.kinds.entry(kind.clone()).or_default().add(*counts);
            if counts.connections > 0 {
                summary.rank(Room { kind: kind.clone(), key: key.clone(), connections: counts.connections });
            }
        }
        Ok(summary)
    }
}

fn bounded(end: &InstanceEnd, at_ms: i64) -> InstanceEnd {
    let cut = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
    InstanceEnd {
        cause: cut(&end.cause),
        step: end.step.as_deref().map(cut),
        error: end.error.as_deref().map(cut),
        at_ms,
    }
}

fn unreported() -> Error {
    Error::UnknownMethod("the owner's application does not report its live objects".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(key: &str) -> ObjectId {
        ObjectId { kind: "room".into(), key: key.into() }
    }

    fn change(key: &str, instances: u64, connections: u64) -> InstanceChange {
        let counts = LiveCounts { instances, connections };
        InstanceChange { kind: "room".into(), key: key.into(), counts, ended: None }
    }

    fn end(key: &str, cause: &str) -> InstanceChange {
        let ended = Some(InstanceEnd { cause: cause.to_owned(), step: None, error: None, at_ms: 0 });
        InstanceChange { ended, ..change(key, 0, 0) }
    }

    #[test]
    fn v8_the_summary_of_two_executors_has_their_sums_and_the_ten_largest_rooms() {
        let first = Instances::default();
        first.apply(Vec::from_iter((0..20).map(|size| change(&format!("a{size}"), 1, size))), 0);
        first.apply(vec![change("a19", 0, 0), change("a18", 1, 1)], 0);
        let second = Instances::default();
        second.apply(vec![change("b", 1, 16)], 0);

        let mut summary = first.summary().unwrap();
        summary.add(second.summary().unwrap());
        assert_eq!(summary.kinds["room"], LiveCounts { instances: 20, connections: 170 });
        let keys = Vec::from_iter(summary.largest.iter().map(|it| &*it.key));
        assert_eq!(keys, ["a17", "a16", "b", "a15", "a14", "a13", "a12", "a11", "a10", "a9"]);
    }

    #[test]
    fn v8_a_last_end_outlives_the_next_instance_and_the_oldest_is_forgotten_first() {
        let instances = Instances::default();
        instances.apply(vec![end("first", "idle"), end("second", "idle"), end("first", "deleted")], 7);
        instances.apply(vec![change("first", 1, 2)], 8);
        instances.apply(Vec::from_iter((1..MAX_LAST_ENDS).map(|it| end(&it.to_string(), "idle"))), 9);

        let LiveStatus { counts, last_end, .. } = instances.status(&room("first"), 0).unwrap();
        let last_end = last_end.unwrap();
        assert_eq!((counts.connections, &*last_end.cause, last_end.at_ms), (2, "deleted", 7));
        assert_eq!(instances.status(&room("second"), 0).unwrap().last_end, None);
    }

    #[test]
    fn an_end_from_before_another_owner_or_application_is_not_reported_as_the_last() {
        let instances = Instances::default();
        instances.apply(vec![end("lobby", "idle")], 7);
        let unknown_before = |ms| Ok(LiveStatus { known_since_ms: Some(ms), ..LiveStatus::default() });
        assert_eq!(instances.status(&room("lobby"), 8), unknown_before(8));

        instances.forget(9);
        instances.apply(Vec::new(), 10);
        assert_eq!(instances.status(&room("lobby"), 0), Ok(LiveStatus::default()));
        instances.add_kinds(vec!["room".into()]);
        assert_eq!(instances.status(&room("lobby"), 0), unknown_before(9));
    }

    #[test]
    fn the_rooms_of_one_kind_are_listed_by_prefix_and_by_pages() {
        let instances = Instances::default();
        instances.apply(Vec::from(["a", "b", "b1", "b2", "c"].map(|key| change(key, 1, 0))), 0);
        instances.apply(vec![InstanceChange { kind: "roof".into(), ..change("b3", 1, 0) }], 0);

        let keys = |kind: &str, prefix: &str, after: &str| {
            let selection = RoomSelection { kind: kind.into(), prefix: prefix.into(), after: after.into(), limit: 2 };
            Vec::from_iter(instances.rooms(selection).unwrap().iter().map(|it| it.key.to_string()))
        };
        assert_eq!(keys("room", "b", ""), ["b", "b1"]);
        assert_eq!(keys("room", "b", "b1"), ["b2"]);
        assert_eq!(keys("roof", "", ""), ["b3"]);
    }

    #[test]
    fn v8_instances_are_unknown_unless_the_connected_application_has_reported() {
        let instances = Instances::default();
        assert_eq!(instances.summary(), Err(unreported()));

        instances.apply(vec![change("lobby", 1, 1)], 0);
        instances.forget(0);
        assert_eq!(instances.status(&room("lobby"), 0), Err(unreported()));

        instances.apply(Vec::new(), 0);
        assert_eq!(instances.summary(), Ok(LiveSummary::default()));
    }
}
