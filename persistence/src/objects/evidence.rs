//! What is kept of the last failed attempt of a task, a message or an alarm (V5). It needs no column of its own.
//!
//! - A message or a task has it in its column `error`, so a later failure replaces it, whichever release stores that.
//! - An alarm has it in `results`, under the empty key, which no caller may use. That row expires a day after the end of
//!   the alarm's pause. With any other expiry it is stale: the alarm was set again, or an older release has paused it.

use serde::{Deserialize, Serialize};

const MAX_ERROR_BYTES: usize = 2000;
const MAX_CAUSES: usize = 8;
const MAX_CAUSE_BYTES: usize = 500;
const MAX_TRACEBACK_BYTES: usize = 8192;
const CAUSED_BY: &str = ", caused by: ";

/// Older releases print so many characters of the column `error`, so the summary is padded to that.
const SUMMARY_WIDTH: usize = 500;
/// Separates the summary from the other fields, which are JSON.
const FIELDS_MARK: char = '\u{1e}';
/// The traceback comes last, so that SQL can leave it out.
const TRACEBACK_MARK: char = '\u{1f}';

/// An error as its application describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReport {
    /// Its type and its text.
    pub error: String,
    /// From the outermost to the root cause.
    pub causes: Vec<String>,
    /// Where it was raised.
    pub traceback: Option<String>,
}

impl ErrorReport {
    /// Cuts each part to its bound. The root cause stays, and so do both ends of the traceback.
    #[must_use]
    pub fn new(error: &str, causes: &[String], traceback: Option<&str>) -> Self {
        let storable = |text: &str| text.replace(['\0', FIELDS_MARK, TRACEBACK_MARK], " ");
        let (outer, inner) = causes.split_at(causes.len().min(MAX_CAUSES - 1));
        Self {
            error: storable(start(error, MAX_ERROR_BYTES)),
            causes: outer.iter().chain(inner.last()).map(|it| storable(start(it, MAX_CAUSE_BYTES))).collect(),
            traceback: traceback.map(|it| storable(&both_ends(it, MAX_TRACEBACK_BYTES))),
        }
    }

    /// One without causes or a traceback.
    #[must_use]
    pub fn plain(error: &str) -> Self {
        Self::new(error, &[], None)
    }

    /// The error and its causes.
    #[must_use]
    pub fn summary(&self) -> String {
        self.causes.iter().fold(self.error.clone(), |text, cause| text + CAUSED_BY + cause)
    }

    /// The same in about `most` bytes. If not all fits, the error and the root cause share them.
    #[must_use]
    pub fn summary_within(&self, most: usize) -> String {
        let summary = self.summary();
        let Some(root) = self.causes.last().filter(|_| summary.len() > most) else { return both_ends(&summary, most) };
        let room = most.saturating_sub(CAUSED_BY.len());
        let error = both_ends(&self.error, room - root.len().min(room * 2 / 3));
        format!("{error}{CAUSED_BY}{}", both_ends(root, room.saturating_sub(error.len())))
    }
}

fn start(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

fn both_ends(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let half = most.saturating_sub('…'.len_utf8()) / 2;
    format!("{}…{}", start(text, half), &text[text.ceil_char_boundary(text.len() - half)..])
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// When the failure was noticed.
    pub at_ms: i64,
    /// The name of the executor that ran the attempt. `None` if none did, or if that is unknown.
    pub process: Option<String>,
    /// Which attempt it was, from 1.
    pub attempt: u32,
    /// What went wrong.
    #[serde(flatten)]
    pub report: ErrorReport,
}

impl Evidence {
    /// As an alarm stores it.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers and text")
    }

    /// Damaged evidence counts as none, since it must not keep work from running.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).inspect_err(|error| tracing::debug!(%error, "evidence cannot be read")).ok()
    }

    /// As the column `error` stores it.
    #[must_use]
    pub fn column(&self) -> String {
        let mut text =
            format!("{:SUMMARY_WIDTH$}{FIELDS_MARK}{}", self.report.summary(), self.without_traceback().json());
        text.extend(self.report.traceback.iter().map(|it| format!("{TRACEBACK_MARK}{it}")));
        text
    }

    /// As owners read it.
    #[must_use]
    pub fn without_traceback(&self) -> Self {
        let mut evidence = self.clone();
        evidence.report.traceback = None;
        evidence
    }
}

/// What the column `error` holds.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub struct LastFailure {
    /// The error and its causes.
    pub summary: String,
    /// `None` if a release before 0.1.5 has stored the failure.
    pub evidence: Option<Evidence>,
}

impl From<Evidence> for LastFailure {
    fn from(evidence: Evidence) -> Self {
        Self { summary: evidence.report.summary(), evidence: Some(evidence) }
    }
}

impl From<String> for LastFailure {
    fn from(column: String) -> Self {
        let evidence = column.split_once(FIELDS_MARK).and_then(|(_, rest)| {
            let mut parts = rest.splitn(2, TRACEBACK_MARK);
            let mut evidence = Evidence::from_json(parts.next()?)?;
            evidence.report.traceback = parts.next().map(str::to_owned);
            Some(evidence)
        });
        evidence.map_or(Self { summary: column, evidence: None }, Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v5_a_report_is_bounded_and_keeps_its_root_cause_and_both_ends_of_its_traceback() {
        let (long, causes) = ("é".repeat(9000), Vec::from_iter((1..=20).map(|it| format!("cause {it}"))));
        let report = ErrorReport::new(&long, &causes, Some(&format!("first{long}last")));
        let (summary, traceback) = (report.summary_within(80), report.traceback.unwrap());
        assert_eq!((report.error.len(), report.causes.len()), (MAX_ERROR_BYTES, MAX_CAUSES));
        assert!(summary.len() <= 80 && summary.ends_with("é, caused by: cause 20"), "{summary}");
        assert!(
            traceback.len() <= MAX_TRACEBACK_BYTES && traceback.starts_with("first") && traceback.ends_with("last")
        );
    }

    #[test]
    fn v5_the_column_holds_any_text_and_older_releases_print_only_its_summary() {
        let report = ErrorReport::new("a\u{1e}b", &["c\u{1f}d".to_owned()], Some("e\0\nf"));
        let evidence = Evidence { at_ms: 1, process: None, attempt: 2, report };
        assert_eq!(evidence.column()[..SUMMARY_WIDTH].trim_end(), "a b, caused by: c d");
        assert_eq!(LastFailure::from(evidence.column()).evidence, Some(evidence));
        let summary = "an older\u{1e}error".to_owned();
        assert_eq!(LastFailure::from(summary.clone()), LastFailure { summary, evidence: None });
    }
}
