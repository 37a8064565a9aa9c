//! Problems of an executor (a *host*) that need an operator, such as a stopped alarm.
//!
//! `status` shows them, and they affect no decision. Each renewal carries the host's problems in full, so the leader
//! stores none of them. A problem's *sort* is its short description, [`Problem::what`].

use crate::host_report::valid_reason;
use crate::ids::ExecutorName;
use crate::text::{characters, in_quotes};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

/// The most problems that a renewal or a status lists. The others are counted.
pub const MAX_LISTED: usize = 32;
/// The sort of [`Problem::undeclared_kind`]. It is a code between hosts and the leader, which is never shown.
const UNDECLARED_KIND: &str = "undeclared_kind";

/// Names one object of a service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct ObjectName {
    /// Its kind: 1 to 128 bytes without control characters.
    pub kind: String,
    /// Its key: 1 to 1,024 bytes.
    pub key: String,
}

impl ObjectName {
    /// The command that retries this object, quoted for a shell.
    #[must_use]
    pub fn retry_command(&self) -> String {
        let separator = if self.kind.starts_with('-') || self.key.starts_with('-') { "-- " } else { "" };
        format!("shard-manager objects retry {separator}{} {}", shell_word(&self.kind), shell_word(&self.key))
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, in_quotes(&self.key))
    }
}

/// Quotes `text` as one word for a shell. Any caller can choose a key, so it must be harmless when an operator pastes
/// it.
fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
    if text.bytes().all(is_plain) {
        return text.to_owned();
    }
    if characters(text).all(|(letter, is_shown)| is_shown && !"'`\\".contains(letter)) {
        return format!("'{text}'");
    }

    // Inside `$'…'`, a shell reads `\xNN` as that byte.
    let mut word = "$'".to_owned();
    for byte in text.bytes() {
        if is_plain(byte) {
            word.push(byte.into());
        } else {
            write!(word, "\\x{byte:02x}").expect("writing to a string cannot fail");
        }
    }
    word + "'"
}

/// One problem. The leader treats its sort as plain text, so hosts can add sorts without a new leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// Its sort, such as `alarm stopped`.
    pub what: String,
    /// The object that has it, if it concerns one.
    pub object: Option<ObjectName>,
    /// The cause and the remedy, for people.
    pub advice: String,
    /// Whether an operator can retry it.
    pub can_retry: bool,
    /// Whether it is only worth knowing. `status` then shows it among its notes, and not as a failure.
    #[serde(skip)]
    pub is_note: bool,
}

impl Problem {
    /// Cuts and cleans `what` and `advice` to fit a renewal.
    #[must_use]
    pub fn new(what: &str, object: Option<ObjectName>, advice: &str, can_retry: bool) -> Self {
        Self { what: valid_reason(what), object, advice: valid_reason(advice), can_retry, is_note: false }
    }

    /// Like [`new`](Self::new), for something that is no failure.
    #[must_use]
    pub fn note(what: &str, object: Option<ObjectName>, advice: &str) -> Self {
        Self { is_note: true, ..Self::new(what, object, advice, false) }
    }

    /// The note of a host that does not declare `kind`, which has stored objects. It is shown only if all hosts report it.
    #[must_use]
    pub fn undeclared_kind(kind: &str) -> Self {
        let advice = format!(
            "{kind} has stored objects, and no running release declares it. If you have renamed it, go back to that name"
        );
        Self::note(UNDECLARED_KIND, None, &advice)
    }

    pub(crate) fn is_undeclared_kind(&self) -> bool {
        self.is_note && self.what == UNDECLARED_KIND
    }
}

/// The problems of one host.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Problems {
    /// At most [`MAX_LISTED`], each with a number that the process never uses again. A retry names that number.
    pub listed: Vec<(u64, Problem)>,
    /// How many more it has.
    pub unlisted: u32,
}

impl Problems {
    /// Lists at most [`MAX_LISTED`] of `all`, spread over the sorts, and counts the others.
    #[must_use]
    pub fn new(all: impl ExactSizeIterator<Item = (u64, Problem)>) -> Self {
        let unlisted = u32::try_from(all.len().saturating_sub(MAX_LISTED)).unwrap_or(u32::MAX);
        Self { listed: first_of_each_sort(all.collect(), |(_, problem)| Some(&problem.what)), unlisted }
    }

    pub(crate) fn count_without_notes(&self) -> usize {
        self.listed.iter().filter(|(_, problem)| !problem.is_note).count() + self.unlisted as usize
    }
}

/// Keeps [`MAX_LISTED`] items of `all`, in their order.
///
/// Items without a sort are chosen first, then the first item of each sort, then the second, and so on. So many items
/// of one sort cannot hide another sort.
pub(crate) fn first_of_each_sort<T>(all: Vec<T>, sort: impl Fn(&T) -> Option<&String>) -> Vec<T> {
    let mut counts = BTreeMap::<&String, usize>::new();
    let mut ranks = Vec::with_capacity(all.len());
    for (index, item) in all.iter().enumerate() {
        let rank_in_sort = match sort(item) {
            Some(sort) => *counts.entry(sort).and_modify(|count| *count += 1).or_insert(1),
            None => 0,
        };
        ranks.push((rank_in_sort, index));
    }
    ranks.sort_unstable();

    let kept = BTreeSet::from_iter(ranks.into_iter().take(MAX_LISTED).map(|(_, index)| index));
    all.into_iter().enumerate().filter(|(index, _)| kept.contains(index)).map(|(_, item)| item).collect()
}

/// A problem as `status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProblemStatus {
    /// Who reports it.
    pub executor: ExecutorName,
    /// What it reports.
    #[serde(flatten)]
    pub problem: Problem,
    /// Whether a retry is on its way to the executor.
    pub retrying: bool,
}

impl fmt::Display for ProblemStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { what, object, advice, can_retry, .. } = &self.problem;
        let Some(object) = object else { return write!(f, "{what} on {}: {advice}", self.executor) };
        write!(f, "{what}: {object} on {}: {advice}", self.executor)?;
        match (self.retrying, can_retry) {
            (true, _) => write!(f, "; a retry is under way"),
            (false, true) => write!(f, "; then run `{}`", object.retry_command()),
            (false, false) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u9_many_problems_of_one_sort_hide_no_other() {
        let problem =
            |number| (u64::from(number), Problem::new(if number < 99_u8 { "many" } else { "one" }, None, "why", false));
        let Problems { listed, unlisted } = Problems::new((0..100).map(problem));
        assert_eq!(Vec::from_iter(listed.iter().map(|(number, _)| *number)), Vec::from_iter((0..31).chain([99])));
        assert_eq!(unlisted, 68);
    }

    #[test]
    fn a_retry_command_quotes_any_key_for_a_shell() {
        for (key, words) in [
            ("alice@a.example", "cart alice@a.example"),
            ("-1", "-- cart -1"),
            ("a\u{202e}", r"cart $'a\xe2\x80\xae'"),
            ("a b;$c", "cart 'a b;$c'"),
            ("it's\n`", r"cart $'it\x27s\x0a\x60'"),
        ] {
            let name = ObjectName { kind: "cart".to_owned(), key: key.to_owned() };
            assert_eq!(name.retry_command(), format!("shard-manager objects retry {words}"));
        }
    }
}
