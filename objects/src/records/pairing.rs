//! Finds out what a turn has made of each record. Rust's values have no identity, so only place and content can tell.

use super::json::{Form, Node, Tree};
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
    /// The types of the records that the turn has added.
    added: BTreeSet<u64>,
}

impl<'a> Pairing<'a> {
    pub fn new(before: &'a Tree<'a>, after: &'a Tree<'a>) -> Self {
        let (fates, is_new) = (vec![Fate::Gone; before.nodes().len()], vec![true; after.nodes().len()]);
        let mut pairing = Self { before, after, fates, is_new, added: BTreeSet::new() };
        pairing.pair(0, 0);
        let added =
            after.nodes().iter().zip(&pairing.is_new).filter(|(it, is_new)| **is_new && it.form == Form::Record);
        pairing.added = added.map(|(it, _)| it.label).collect();
        pairing
    }

    pub fn successor(&self, record: usize) -> Option<usize> {
        if let Fate::Became(successor) = self.fates[record] { Some(successor) } else { None }
    }

    /// A record that is gone counts as removed, unless another has its place or could be its changed copy.
    pub fn is_lost(&self, record: usize) -> bool {
        let mut around = std::iter::successors(Some(record), |node| self.before[*node].parent);
        self.successor(record).is_none()
            && (around.any(|node| self.fates[node] == Fate::Replaced)
                || self.added.contains(&self.before[record].label))
    }

    /// `new` has the place of `old`.
    fn pair(&mut self, old: usize, new: usize) {
        let (before, after) = (self.before, self.after);
        if self.fates[old] != Fate::Gone || !self.is_new[new] || after[new].form == Form::Plain {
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
        for [olds, news] in self.groups(old, new, |tree, item| Some(tree[tree.part(item, "id")?].text)) {
            if let ([one], [other]) = (&olds[..], &news[..])
                && before.part(old[*one], "id").is_some_and(|id| before[id].text != "null")
            {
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
        if new.iter().any(|item| self.is_new[*item] && after[*item].form != Form::Plain) {
            for item in old {
                if self.fates[*item] == Fate::Gone {
                    self.fates[*item] = Fate::Replaced;
                }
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
