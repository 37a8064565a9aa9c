//! Finds out which record after a turn came from which record before it.
//!
//! Rust's values have no identity, so a record can be recognised only by its place and its content. The values of a
//! record are paired by their keys. The items of a list are paired first by their ids, and then by equal content.
//! Records with different ids are never paired.
//!
//! A record without a partner was either removed, which loses nothing, or replaced, which loses its unknown fields.

use super::json::{Form, Node, Tree, hash};
use std::collections::{BTreeMap, BTreeSet};

/// What a turn has done with a record or a list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It is the node with this index after the turn.
    Became(usize),
    /// Another record has its place.
    Replaced,
    /// It has no partner.
    Gone,
}

pub(super) struct Pairing<'a> {
    before: &'a Tree<'a>,
    after: &'a Tree<'a>,
    /// One for each node of `before`.
    fates: Vec<Fate>,
    /// For each node of `after`: whether it has no partner.
    is_new: Vec<bool>,
    /// The [`traits`] of the records that the turn has added.
    added: BTreeSet<u64>,
    added_ids: BTreeSet<&'a str>,
    /// How many records had each trait before the turn.
    counts: BTreeMap<u64, usize>,
}

impl<'a> Pairing<'a> {
    pub fn new(before: &'a Tree<'a>, after: &'a Tree<'a>) -> Self {
        let mut pairing = Self {
            before,
            after,
            fates: vec![Fate::Gone; before.nodes().len()],
            is_new: vec![true; after.nodes().len()],
            added: BTreeSet::new(),
            added_ids: BTreeSet::new(),
            counts: BTreeMap::new(),
        };
        pairing.pair(0, 0);

        let added = (0..after.nodes().len()).filter(|it| pairing.is_new[*it]);
        pairing.added_ids = added.clone().filter_map(|it| after.id(it)).collect();
        pairing.added = added.flat_map(|it| traits(after, it)).collect();
        for found in (0..before.nodes().len()).flat_map(|it| traits(before, it)) {
            *pairing.counts.entry(found).or_default() += 1;
        }
        pairing
    }

    /// The node after the turn that `record` has become.
    pub fn successor(&self, record: usize) -> Option<usize> {
        if let Fate::Became(successor) = self.fates[record] { Some(successor) } else { None }
    }

    /// Whether the unknown fields of `record` are lost: it has no partner, and was not simply removed.
    ///
    /// A record counts as removed, unless a new one has its place or looks like its copy.
    pub fn is_lost(&self, record: usize) -> bool {
        // The record and the containers around it that have no partner, the innermost first.
        let around = std::iter::successors(Some(record), |node| self.before[*node].parent);
        let mut gone = Vec::from_iter(around.take_while(|node| self.successor(*node).is_none()));

        // If new records have ids, and none has the id of this node, the node was removed. The containers around it
        // then do not matter.
        let is_removed = |node: &usize| self.before.id(*node).is_some_and(|id| !self.added_ids.contains(id));
        if !self.added_ids.is_empty()
            && let Some(at) = gone.iter().position(is_removed)
        {
            gone.truncate(at + 1);
        }

        // A new record looks like a copy in two cases. Either it has the same content (the first trait). Or it has the
        // same id or strings (the second trait), and only one old record had those.
        let has_copy = |node: &usize| {
            let mut found = traits(self.before, *node).into_iter().enumerate();
            found.any(|(at, shared)| self.added.contains(&shared) && (at == 0 || self.counts.get(&shared) == Some(&1)))
        };
        gone.iter().any(|node| self.fates[*node] == Fate::Replaced) || gone.last().is_some_and(has_copy)
    }

    /// Pairs the node `old` with the node `new`, which has its place, if they fit. Then it pairs their parts.
    fn pair(&mut self, old: usize, new: usize) {
        let before = self.before;
        let after = self.after;
        if self.fates[old] != Fate::Gone || !self.is_new[new] || after[new].form == Form::Plain {
            return;
        }
        if ids_differ(before.id(old), after.id(new)) {
            return;
        }
        if before[old].form != after[new].form || before[old].label != after[new].label {
            self.fates[old] = Fate::Replaced;
            return;
        }

        self.fates[old] = Fate::Became(new);
        self.is_new[new] = false;

        if before[old].form == Form::List {
            return self.pair_items(&before[old].parts, &after[new].parts);
        }
        self.exclude_moves(old, new);
        for &part in &before[old].parts {
            if let Some(other) = after.part(new, &before[part].key) {
                self.pair(part, other);
            }
        }
    }

    /// Prevents pairing by key when a nested record may have moved from one key to another.
    ///
    /// If the record under key A now equals the old record under key B, it may have been moved from B to A. The old
    /// records under A and B then both count as replaced.
    fn exclude_moves(&mut self, old: usize, new: usize) {
        let before = self.before;
        let after = self.after;
        let has_changed = |part: &usize| {
            let Node { form, key, text, .. } = &before[*part];
            *form == Form::Record && after.part(new, key).is_none_or(|it| after[it].text != *text)
        };
        let changed =
            BTreeMap::from_iter(before[old].parts.iter().copied().filter(has_changed).map(|it| (before[it].text, it)));

        for &part in &after[new].parts {
            let Some(&source) = changed.get(after[part].text) else { continue };
            let former = before.part(old, &after[part].key);
            if former.is_some_and(|former| self.has_same_strings(former, part)) {
                // The record under this key was edited, and equals the other only by chance.
                continue;
            }
            if let Some(former) = former
                && !ids_differ(before.id(former), after.id(part))
            {
                self.fates[former] = Fate::Replaced;
            }
            self.fates[source] = Fate::Replaced;
        }
    }

    /// Whether the two records have the same strings, so that `new` looks like `old` with other numbers.
    fn has_same_strings(&self, old: usize, new: usize) -> bool {
        let strings = |tree: &'a Tree<'a>, node: usize| {
            tree[node].parts.iter().map(move |it| tree[*it].text).filter(|text| text.starts_with('"'))
        };
        self.before[old].form == self.after[new].form && strings(self.before, old).eq(strings(self.after, new))
    }

    /// Pairs the items of two lists: first by their ids, and then by equal content.
    fn pair_items(&mut self, old: &[usize], new: &[usize]) {
        for [olds, news] in self.groups(old, new, Tree::id) {
            if let ([one], [other]) = (&olds[..], &news[..]) {
                self.pair(old[*one], new[*other]);
            }
        }
        self.pair_equal_items(old, new);
        self.find_replaced_items(old, new);
    }

    fn pair_equal_items(&mut self, old: &[usize], new: &[usize]) {
        let before = self.before;
        let after = self.after;

        // The turn has only appended if the new list begins with the old one, and does not also end with it.
        let is_old = |items: &[usize]| old.iter().map(|it| before[*it].text).eq(items.iter().map(|it| after[*it].text));
        let is_appended = new.get(..old.len()).is_some_and(is_old) && !is_old(&new[new.len() - old.len()..]);

        let equals = self.groups(old, new, |tree, item| Some(tree[item].text));
        let may_be_edited = old.len() == new.len() && equals.iter().any(|[olds, _]| olds.is_empty());
        for [olds, news] in equals {
            // An item that is unique in both lists has moved, unless an edit in place explains it too. For example,
            // counting up [1, 2] gives [2, 3], in which the 2 has not moved.
            let has_moved = match (&olds[..], &news[..]) {
                ([_], &[at]) => !(may_be_edited && self.has_same_strings(old[at], new[at])),
                _ => false,
            };
            // Several equal items can be told apart only while they keep their places.
            if is_appended || olds == news || has_moved {
                for (one, other) in olds.into_iter().zip(news) {
                    self.pair(old[one], new[other]);
                }
            }
        }
    }

    /// Marks an unpaired item as replaced if a new item is in the same gap between paired ones, unless their ids
    /// differ.
    fn find_replaced_items(&mut self, old: &[usize], new: &[usize]) {
        let mut taken = BTreeMap::<_, BTreeSet<_>>::new();
        for (item, place) in places(new, |item| (!self.is_new[item]).then_some(item)) {
            if self.after[item].form != Form::Plain {
                taken.entry(place).or_default().insert(self.after.id(item));
            }
        }

        for (item, place) in places(old, |item| self.successor(item)) {
            let id = self.before.id(item);
            if taken.get(&place).is_some_and(|ids| id.is_none() || ids.contains(&None) || ids.contains(&id)) {
                self.fates[item] = Fate::Replaced;
            }
        }
    }

    /// Groups the items of both lists by their type and `key_of`. A group has their positions in `old`, and those in
    /// `new`.
    fn groups(
        &self,
        old: &[usize],
        new: &[usize],
        key_of: impl Fn(&Tree<'a>, usize) -> Option<&'a str>,
    ) -> Vec<[Vec<usize>; 2]> {
        let mut groups = BTreeMap::<_, [Vec<usize>; 2]>::new();
        for (side, (tree, items)) in [(self.before, old), (self.after, new)].into_iter().enumerate() {
            for (at, &item) in items.iter().enumerate() {
                let Node { label, .. } = tree[item];
                if let Some(key) = key_of(tree, item) {
                    groups.entry((label, key)).or_default()[side].push(at);
                }
            }
        }
        groups.into_values().collect()
    }
}

/// Whether two records both have an id, and not the same.
pub(super) fn ids_differ(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// A gap between the paired items of a list, identified by one neighbouring paired item. The `bool` is true if that
/// neighbour is on the left. The index is the neighbour's node after the turn, or `None` if the gap has no neighbour on
/// that side.
type Place = (bool, Option<usize>);

/// Each unpaired item with its gap, once as seen from the left and once from the right.
///
/// `staying` gives the index of a paired item after the turn, and `None` for any other.
fn places(items: &[usize], staying: impl Fn(usize) -> Option<usize>) -> Vec<(usize, Place)> {
    let mut found = Vec::new();
    for is_left in [true, false] {
        let mut neighbour = None;
        for at in 0..items.len() {
            let item = items[if is_left { at } else { items.len() - 1 - at }];
            match staying(item) {
                Some(stays) => neighbour = Some(stays),
                None => found.push((item, (is_left, neighbour))),
            }
        }
    }
    found
}

/// Hashes by which a copy of a record can be recognised. The first is a hash of its whole content. The second is a hash
/// of its id, or of its string values if it has no id. A record with neither has no second hash.
fn traits(tree: &Tree, record: usize) -> Vec<u64> {
    let Node { form, label, text, parts, .. } = &tree[record];
    if *form != Form::Record {
        return Vec::new();
    }
    let strings = parts.iter().map(|it| tree[*it].text).filter(|it| it.starts_with('"'));
    let name = match tree.id(record) {
        Some(id) => vec![id],
        None => Vec::from_iter(strings),
    };

    let mut traits = vec![hash((label, text))];
    if !name.is_empty() {
        traits.push(hash((label, &name)));
    }
    traits
}
