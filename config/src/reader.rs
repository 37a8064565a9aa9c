//! Parses keys into typed values.
//!
//! Reading never stops at an error, so that all problems can be reported together. The reader also collects the
//! warnings, and the values for `config show`.

use crate::error::Problem;
use crate::key::{Default, Key};
use crate::kind::{self, Kind, StorageUrl};
use crate::layers::Layers;
use crate::show::ShownValue;
use crate::source::Source;
use crate::typed;
use leasehold_model::lease::Allowance;
use leasehold_model::secret::{NOT_A_FILE, looks_like_path, without_password};
use leasehold_model::{Address, InvalidValue};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// How a configuration is read. Other crates cannot name this trait, which seals `Configuration`.
pub trait Read {
    /// Reads each key once, noting what is wrong.
    fn read(reader: &mut Reader) -> Self;

    /// The values that are derived from the keys, for `config show`.
    fn derived(&self) -> Vec<ShownValue>;
}

/// Reads each key once. An invalid value is recorded as a problem, and its default is returned so that reading can go
/// on.
pub struct Reader {
    layers: Layers,
    pub problems: Vec<Problem>,
    pub warnings: Vec<String>,
    pub shown: Vec<ShownValue>,
}

impl Reader {
    pub(crate) fn new(mut layers: Layers) -> Self {
        let problems = std::mem::take(&mut layers.problems);
        let warnings = std::mem::take(&mut layers.warnings);
        Self { layers, problems, warnings, shown: Vec::new() }
    }

    /// Reads a key that has a built-in default, and so always has a value.
    pub fn value<T>(&mut self, key: &'static Key, parse: impl Fn(&str) -> Option<T>) -> T {
        let Default::Text(built_in) = key.default else { panic!("{} has no built-in value", key.path) };
        self.optional(key, &parse)
            .or_else(|| parse(built_in))
            .unwrap_or_else(|| panic!("the built-in {} {built_in:?} is not accepted", key.path))
    }

    /// Reads a key that may be unset. For a key without a default, an empty text counts as unset. So an empty
    /// environment variable can remove a value that the file sets.
    pub fn optional<T>(&mut self, key: &'static Key, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let unset_by_empty = matches!(key.default, Default::Unset { .. });
        let (text, source) = self.layers.value(key).filter(|(text, _)| !(unset_by_empty && text.is_empty()))?;

        let is_whole = matches!(key.kind, Kind::Whole { .. });
        let plain = if is_whole { kind::plain_digits(text.clone()) } else { text.clone() };
        let parsed = parse(&plain);
        if is_whole {
            self.warnings.extend(kind::ambiguous_point(key.path, &text, &source));
        }
        let text = if parsed.is_some() { plain } else { text };

        // The text appears in `config show` and in errors. Hide a secret that was put there by mistake.
        let is_no_file = key.kind == Kind::File && !looks_like_path(&text) && !Path::new(&text).exists();
        let text = if is_no_file { NOT_A_FILE.to_owned() } else { without_password(&text) };
        if parsed.is_some() {
            self.shown.push(ShownValue::set(key.path, text, &source));
        } else {
            let accepted = accepted(key, &text);
            self.problems.push(Problem::Invalid { key: key.path, value: text, source_of: source, accepted });
        }
        parsed
    }

    /// The value of a key, without recording it or its problems. Another call reads that key in full.
    pub(crate) fn peek<T>(&self, key: &Key, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        parse(&self.layers.value(key)?.0)
    }

    /// Whether somebody set the key.
    pub fn is_set(&self, key: &Key) -> bool {
        self.layers.value(key).is_some_and(|(text, source)| source != Source::Default && !text.is_empty())
    }

    /// Records for `config show` what applies to `key`, unless a value was recorded for it already.
    pub fn show_unset(&mut self, key: &'static Key, value: impl Into<String>, source: impl Into<String>) {
        if !self.shown.iter().any(|shown| shown.key == key.path) {
            self.shown.push(ShownValue::unset(key.path, value, source));
        }
    }

    pub fn contradiction(&mut self, key: &'static Key, arithmetic: String) {
        self.problems.push(Problem::Contradiction { key: key.path, arithmetic });
    }

    pub fn duration(&mut self, key: &'static Key) -> Duration {
        let (min, max) = duration_range(key);
        self.value(key, |text| kind::duration(text, min, max))
    }

    pub fn optional_duration(&mut self, key: &'static Key) -> Option<Duration> {
        let (min, max) = duration_range(key);
        self.optional(key, |text| kind::duration(text, min, max))
    }

    /// A whole number. The key's range must fit into `T`.
    pub fn whole<T: TryFrom<u64>>(&mut self, key: &'static Key) -> T {
        let (min, max) = whole_range(key);
        self.value(key, |text| T::try_from(kind::whole(text, min, max)?).ok())
    }

    pub fn listen(&mut self, key: &'static Key) -> SocketAddr {
        self.value(key, kind::listen)
    }

    pub fn addresses(&mut self, key: &'static Key) -> Vec<Address> {
        self.value(key, kind::addresses)
    }

    pub fn storage(&mut self, key: &'static Key) -> StorageUrl {
        self.value(key, kind::storage)
    }

    pub fn shared_storage(&mut self, key: &'static Key) -> StorageUrl {
        self.value(key, kind::shared_storage)
    }

    pub fn allowance(&mut self, key: &'static Key) -> Allowance {
        self.value(key, |text| Allowance::from_ppm(kind::parts_per_million(text)?).ok())
    }

    /// Reads a key into a type whose constructor, `new`, validates the text.
    pub fn checked<T>(&mut self, key: &'static Key, new: impl Fn(String) -> Result<T, InvalidValue>) -> T {
        self.value(key, |text| new(text.to_owned()).ok())
    }
}

/// Describes what `key` accepts. If the `refused` text shows a common mistake, advice on fixing it is added.
fn accepted(key: &Key, refused: &str) -> String {
    let of_unit = if matches!(key.kind, Kind::Duration { .. }) { typed::duration_advice(refused) } else { None };
    match of_unit.as_deref().or_else(|| typed::quotes_advice(refused)) {
        Some(advice) => format!("{}; {advice}", key.accepted()),
        None => key.accepted(),
    }
}

fn duration_range(key: &Key) -> (Duration, Duration) {
    let Kind::Duration { min, max } = key.kind else { panic!("{} is not a duration", key.path) };
    (min, max)
}

fn whole_range(key: &Key) -> (u64, u64) {
    let Kind::Whole { min, max } = key.kind else { panic!("{} is not a whole number", key.path) };
    (min, max)
}
