//! Finds out what a turn has made of each record. Rust's values have no identity, so only place and content can tell.

use super::json::{Form, Node, Tree, hash};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Became(usize),
    /// Another record has its place.
    Replaced,
    Gone,
}

pub(super) struct Pairing<'a> {
    before: &'a Tree<'a>,
    after: &'a Tree<'a>,
    fates: Vec<Fate>,
    is_new: Vec<bool>,
    /// The traits of the records that the turn has added.
    added: BTreeSet<u64>,
    added_ids: BTreeSet<&'a str>,
    /// How many records had each trait before the turn.
    counts: BTreeMap<u64, usize>,
}

impl<'a> Pairing<'a> {
    pub fn new(before: &'a Tree<'a>, after: &'a Tree<'a>) -> Self {
        let (fates, is_new) = (vec![Fate::Gone; before.nodes().len()], vec![true; after.nodes().len()]);
        let (added, added_ids, counts) = Default::default();
        let mut pairing = Self { before, after, fates, is_new, added, added_ids, counts };
        pairing.pair(0, 0);
        let added = (0..after.nodes().len()).filter(|it| pairing.is_new[*it]);
        pairing.added_ids = added.clone().filter_map(|it| after.id(it)).collect();
        pairing.added = added.flat_map(|it| traits(after, it)).collect();
        for found in (0..before.nodes().len()).flat_map(|it| traits(before, it)) {
            *pairing.counts.entry(found).or_default() += 1;
        }
        pairing
    }

    pub fn successor(&self, record: usize) -> Option<usize> {
        if let Fate::Became(successor) = self.fates[record] { Some(successor) } else { None }
    }

    /// A record that is gone counts as removed, unless a new one has its place or looks like its copy.
    pub fn is_lost(&self, record: usize) -> bool {
        let around = std::iter::successors(Some(record), |node| self.before[*node].parent);
        let mut gone = Vec::from_iter(around.take_while(|node| self.successor(*node).is_none()));
        // If new records have only other ids, it does not matter what has become of the containers around it.
        let is_removed = |node: &usize| self.before.id(*node).is_some_and(|id| !self.added_ids.contains(id));
        if let Some(at) = gone.iter().position(is_removed).filter(|_| !self.added_ids.is_empty()) {
            gone.truncate(at + 1);
        }
        let has_copy = |node: &usize| {
            let mut found = traits(self.before, *node).into_iter().enumerate();
            found.any(|(at, it)| self.added.contains(&it) && (at == 0 || self.counts.get(&it) == Some(&1)))
        };
        gone.iter().any(|node| self.fates[*node] == Fate::Replaced) || gone.last().is_some_and(has_copy)
    }

    /// `new` has the place of `old`.
    fn pair(&mut self, old: usize, new: usize) {
        let (before, after) = (self.before, self.after);
        if self.fates[old] != Fate::Gone || !self.is_new[new] || after[new].form == Form::Plain {
            return;
        }
        if ids_differ(before.id(old), after.id(new)) {
            return;
        }
        if (before[old].form, before[old].label) != (after[new].form, after[new].label) {
            self.fates[old] = Fate::Replaced;
            return;
        }
        (self.fates[old], self.is_new[new]) = (Fate::Became(new), false);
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

    /// A record that now equals what another key had may have come from there. Then neither key says which is which.
    fn exclude_moves(&mut self, old: usize, new: usize) {
        let (before, after) = (self.before, self.after);
        let has_changed = |part: &usize| {
            let Node { form, key, text, .. } = &before[*part];
            *form == Form::Record && after.part(new, key).is_none_or(|it| after[it].text != *text)
        };
        let changed =
            BTreeMap::from_iter(before[old].parts.iter().copied().filter(has_changed).map(|it| (before[it].text, it)));
        for &part in &after[new].parts {
            let Some(&source) = changed.get(after[part].text) else { continue };
            let former = before.part(old, &after[part].key);
            if !former.is_some_and(|former| self.has_same_strings(former, part)) {
                let former = former.filter(|it| !ids_differ(before.id(*it), after.id(part)));
                former.into_iter().chain([source]).for_each(|it| self.fates[it] = Fate::Replaced);
            }
        }
    }

    /// Whether `new` looks like `old` with other numbers.
    fn has_same_strings(&self, old: usize, new: usize) -> bool {
        let strings = |tree: &'a Tree<'a>, node: usize| {
            tree[node].parts.iter().map(move |it| tree[*it].text).filter(|text| text.starts_with('"'))
        };
        self.before[old].form == self.after[new].form && strings(self.before, old).eq(strings(self.after, new))
    }

    fn pair_items(&mut self, old: &[usize], new: &[usize]) {
        let (before, after) = (self.before, self.after);
        for [olds, news] in self.groups(old, new, Tree::id) {
            if let ([one], [other]) = (&olds[..], &news[..]) {
                self.pair(old[*one], new[*other]);
            }
        }
        let is_old = |items: &[usize]| old.iter().map(|it| before[*it].text).eq(items.iter().map(|it| after[*it].text));
        let is_appended = new.get(..old.len()).is_some_and(is_old) && !is_old(&new[new.len() - old.len()..]);
        let equals = self.groups(old, new, |tree, item| Some(tree[item].text));
        let may_be_edited = old.len() == new.len() && equals.iter().any(|[olds, _]| olds.is_empty());
        for [olds, news] in equals {
            // Counting up [1, 2] gives [2, 3], in which nothing has moved.
            let has_moved = matches!((&olds[..], &news[..]), ([_], &[at])
                if !(may_be_edited && self.has_same_strings(old[at], new[at])));
            // Equal items can be told apart only while they keep their places.
            if is_appended || olds == news || has_moved {
                olds.into_iter().zip(news).for_each(|(one, other)| self.pair(old[one], new[other]));
            }
        }
        self.find_replaced_items(old, new);
    }

    /// An item is replaced if a new one has its place among those that stay, unless both have ids that differ.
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

    /// The positions of the items that share a type and a key, in each list.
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

/// A side, and the nearest item on it that stays, by its index after the turn.
type Place = (bool, Option<usize>);

/// Each item that does not stay, once for each side.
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

/// Hashes of what a copy may have in common with a record: its content, and then its id or else its strings.
fn traits(tree: &Tree, record: usize) -> Vec<u64> {
    let Node { form, label, text, parts, .. } = &tree[record];
    if *form != Form::Record {
        return Vec::new();
    }
    let strings = parts.iter().map(|it| tree[*it].text).filter(|it| it.starts_with('"'));
    let name = tree.id(record).map_or_else(|| Vec::from_iter(strings), |id| vec![id]);
    std::iter::once(hash((label, text))).chain((!name.is_empty()).then(|| hash((label, &name)))).collect()
}
