//! How long a finding must last before a unit acts on it. Rows lag, and after an outage units come back one by one.
//!
//! All times are those of rows, so an outage of the database changes nothing.

use super::rules::Finding;
use crate::unit::Clearance;
use leasehold_actors::manager::Mandate;
use leasehold_persistence::election::UnitRow;
use std::mem::{Discriminant, discriminant};

/// A unit whose row has advanced by this much has had a whole round to make contact.
const CONTACT_MS: i64 = 3000;
/// Longer than a dead unit counts as live, and than a live one takes to come back after an outage.
const CHANGE_MS: i64 = 6000;
/// A stranger loses nothing by yielding, so it waits only for a second look.
const STRANGER_MS: i64 = 1000;

/// What this unit may do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing yet.
    #[default]
    Pending,
    Member,
    Yield(String),
    Barred(String),
}

impl Verdict {
    pub fn clearance(&self) -> Clearance {
        match self {
            Self::Pending => Clearance::Pending,
            Self::Member | Self::Yield(_) => Clearance::Granted,
            Self::Barred(why) => Clearance::Refused(why.clone()),
        }
    }

    pub fn mandate(&self) -> Mandate {
        match self {
            Self::Member => Mandate::Stand,
            Self::Yield(_) => Mandate::Yield,
            Self::Pending | Self::Barred(_) => Mandate::StayOut,
        }
    }
}

/// The kind of the last finding, and the first and the last look that had it.
#[derive(Default)]
pub(super) struct Patience(Option<(Discriminant<Finding>, i64, i64)>);

impl Patience {
    pub const fn has_looked(&self) -> bool {
        self.0.is_some()
    }

    /// The verdict that follows `present`, if `finding` has lasted long enough for `own`.
    pub fn next(&mut self, present: &Verdict, finding: Finding, own: &super::LiveUnit) -> Option<Verdict> {
        let (kind, now_ms) = (discriminant(&finding), own.seen_ms);
        let is_recent =
            |last_ms: i64| u128::try_from(now_ms - last_ms).is_ok_and(|it| it < UnitRow::LIVE_FOR.as_millis());
        let run = self.0.filter(|(last, _, last_ms)| *last == kind && is_recent(*last_ms));
        let since_ms = run.map_or(now_ms, |(_, since_ms, _)| since_ms);
        self.0 = Some((kind, since_ms, now_ms));
        let (verdict, until_ms, needed_ms) = match (finding, present) {
            (Finding::Member, Verdict::Barred(_)) if !own.note.has_contact => (Verdict::Member, now_ms, CHANGE_MS),
            (Finding::Member, _) => (Verdict::Member, now_ms, 0),
            (Finding::Yield(why), _) if own.note.is_stranger => (Verdict::Yield(why), now_ms, STRANGER_MS),
            (Finding::Yield(why), _) => (Verdict::Yield(why), now_ms, CHANGE_MS),
            (Finding::Barred { why, .. }, _) if own.note.is_stranger => (Verdict::Barred(why), now_ms, 0),
            (Finding::Barred { why, seen_ms }, Verdict::Pending) => (Verdict::Barred(why), seen_ms, CONTACT_MS),
            (Finding::Barred { why, seen_ms }, _) => (Verdict::Barred(why), seen_ms, CHANGE_MS),
        };
        (until_ms - since_ms >= needed_ms).then_some(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LiveUnit, Note};
    use super::*;

    /// One letter for each round. `b` is a bar by a row that stands still, and `-` a round without the database.
    #[test]
    fn u11_a_finding_counts_once_it_has_lasted() {
        for (case, findings, expected) in [
            ("a first unit does not wait", "M", "M"),
            ("a newcomer makes contact", "BBM", "PPM"),
            ("a vanished unit makes no stranger", "bbbM", "PPPM"),
            ("a stranger outlasts a restart of the database", "BBB--MMB", "PPBBBBBB"),
            ("a stranger is left alone, and yields", "BBBMMMMYYMB", "PPBBBBMMYMB"),
            ("a member is barred late", "MBBBB", "MMMMB"),
            ("a leader yields late", "MYYYMYYYY", "MMMMMMMMY"),
            ("an outage does not count", "MYY--YY", "MMMMMMM"),
        ] {
            let (mut patience, mut verdict, mut found) = (Patience::default(), Verdict::default(), String::new());
            for (letter, seen_ms) in findings.chars().zip((0..).step_by(2000)) {
                let finding = match letter {
                    'M' => Some(Finding::Member),
                    'Y' => Some(Finding::Yield(String::new())),
                    'B' => Some(Finding::Barred { why: String::new(), seen_ms }),
                    'b' => Some(Finding::Barred { why: String::new(), seen_ms: 0 }),
                    _ => None,
                };
                let note = Note { is_stranger: found.contains('B'), ..Note::default() };
                let own = LiveUnit { id: String::new(), note, seen_ms };
                verdict = finding.and_then(|it| patience.next(&verdict, it, &own)).unwrap_or(verdict);
                found += &format!("{verdict:?}")[..1];
            }
            assert_eq!(found, expected, "{case}");
        }
    }
}
