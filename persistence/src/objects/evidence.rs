//! *Evidence* describes the last failed attempt of a task, a message or an alarm, for operators.
//!
//! It is stored in columns that older releases have too:
//!
//! - A message or a task has it in its column `error`. So any later failure replaces the evidence, even if an older
//!   release stores that failure.
//! - An alarm has it in the table `results`, under the empty idempotency key, which no caller may use. That row expires
//!   exactly a day after the alarm's pause ends. A row with any other expiry is stale: the alarm was set again, or an
//!   older release has paused it.

use serde::{Deserialize, Serialize};

const MAX_ERROR_BYTES: usize = 2000;
const MAX_CAUSES: usize = 8;
const MAX_CAUSE_BYTES: usize = 500;
const MAX_TRACEBACK_BYTES: usize = 8192;
const CAUSED_BY: &str = ", caused by: ";

/// Separates the summary from the other fields, which are JSON.
const FIELDS_MARK: char = '\u{1e}';
/// Precedes the traceback, which comes last so that SQL can leave it out.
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
    /// Cuts each part to its bound. If there are too many causes, the outermost ones and the root cause are kept. A
    /// long traceback loses its middle.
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

    /// A report without causes or a traceback.
    #[must_use]
    pub fn plain(error: &str) -> Self {
        Self::new(error, &[], None)
    }

    /// The error and its causes.
    #[must_use]
    pub fn summary(&self) -> String {
        self.causes.iter().fold(self.error.clone(), |text, cause| text + CAUSED_BY + cause)
    }

    /// The summary in about `most` bytes. If it is longer, only the error and the root cause stay, each shortened.
    #[must_use]
    pub fn summary_within(&self, most: usize) -> String {
        let summary = self.summary();
        if summary.len() <= most {
            return summary;
        }
        let Some(root) = self.causes.last() else { return both_ends(&summary, most) };

        // Up to two thirds of the room are reserved for the root cause.
        let room = most.saturating_sub(CAUSED_BY.len());
        let reserved = root.len().min(room * 2 / 3);
        let error = both_ends(&self.error, room - reserved);
        let root = both_ends(root, room.saturating_sub(error.len()));
        format!("{error}{CAUSED_BY}{root}")
    }
}

/// The first `most` bytes of `text`, without splitting a character.
fn start(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

/// Shortens `text` to `most` bytes by replacing its middle with an ellipsis.
fn both_ends(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let half = most.saturating_sub('…'.len_utf8()) / 2;
    format!("{}…{}", start(text, half), &text[text.ceil_char_boundary(text.len() - half)..])
}

/// What is kept of one failed attempt.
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
    /// The JSON text in which an alarm's evidence is stored.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers and text")
    }

    /// Reads stored evidence. Damaged evidence counts as none, since it must not keep work from running.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).inspect_err(|error| tracing::debug!(%error, "evidence cannot be read")).ok()
    }

    /// The text for the column `error`: the summary, the fields as JSON, and then the traceback.
    #[must_use]
    pub fn column(&self) -> String {
        let summary = self.report.summary();
        let fields = self.without_traceback().json();
        let mut text = format!("{summary}{FIELDS_MARK}{fields}");
        if let Some(traceback) = &self.report.traceback {
            text.push(TRACEBACK_MARK);
            text.push_str(traceback);
        }
        text
    }

    /// A copy without the traceback, which is how the owners of objects read evidence.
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
    fn v5_the_column_holds_any_text_and_begins_with_its_summary() {
        let report = ErrorReport::new("a\u{1e}b", &["c\u{1f}d".to_owned()], Some("e\0\nf"));
        let evidence = Evidence { at_ms: 1, process: None, attempt: 2, report };
        assert_eq!(evidence.column().split_once(FIELDS_MARK).unwrap().0, "a b, caused by: c d");
        assert_eq!(LastFailure::from(evidence.column()).evidence, Some(evidence));
        let summary = "an older\u{1e}error".to_owned();
        assert_eq!(LastFailure::from(summary.clone()), LastFailure { summary, evidence: None });
    }
}
