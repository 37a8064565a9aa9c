//! Reads values as people type them. Keys, flags and variables share these rules.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

/// The words for false and for true. They are the ones that clap accepts in the variables of flags.
const BOOLEANS: [[&str; 6]; 2] = [["false", "no", "off", "0", "f", "n"], ["true", "yes", "on", "1", "t", "y"]];

/// `text` without white space and byte order marks around it.
///
/// As an exception, `text` is not trimmed if it names an existing file. That file may hold data, and the trimmed name
/// would refer to another file.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    let inner = text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
    let path = text.strip_prefix("sqlite://").or_else(|| text.strip_prefix("sqlite:")).unwrap_or(text);
    if inner != text && Path::new(path).exists() { text } else { inner }
}

/// A variable of this process, trimmed. An empty variable counts as unset, because Compose and Helm turn an absent
/// value into an empty one.
pub fn variable_os(name: impl AsRef<OsStr>) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    let value: &OsStr = match value.to_str() {
        Some(text) => OsStr::new(trimmed(text)),
        None => value.as_os_str(),
    };
    if value.is_empty() { None } else { Some(value.to_owned()) }
}

/// Like [`variable_os`], but `None` if the value is not UTF-8.
#[must_use]
pub fn variable(name: &str) -> Option<String> {
    variable_os(name)?.into_string().ok()
}

/// Which of `words` the user means by `text`, ignoring case. If `words` has `true`, `yes`, `false` or `no`, each
/// synonym in [`BOOLEANS`] matches that word too. So `on` matches `yes`.
pub(crate) fn word(text: &str, words: &[&'static str]) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    let is_synonym = |word| BOOLEANS.iter().any(|same| same[..2].contains(&word) && same.contains(&&*text));
    words.iter().copied().find(|word| *word == text || is_synonym(*word))
}

/// A duration with its unit. `m` means minutes, and `M` means months.
///
/// # Errors
/// Advice on how to write the duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    let general = || "expected a duration such as 500ms, 30s, 5m, 1h or 2d".to_owned();
    humantime::parse_duration(text).map_err(|_| duration_advice(text).unwrap_or_else(general))
}

/// Like [`duration`], for a setting that should never last for months. `M` is refused as a mistyped `m`.
///
/// # Errors
/// Advice on how to write the duration.
pub fn short_duration(text: &str) -> Result<Duration, String> {
    match duration_advice(text) {
        Some(advice) => Err(advice),
        None => duration(text),
    }
}

/// Returns advice for a duration whose unit is missing, or is `M` (months), which may be a mistyped `m`.
pub(crate) fn duration_advice(text: &str) -> Option<String> {
    let text = text.trim();
    let is_read = |text: &str| humantime::parse_duration(text).is_ok();
    if is_read(text) {
        return text.contains('M').then(|| format!("M means months: write {} for minutes", text.replace('M', "m")));
    }
    let is_number = text.ends_with(|it: char| it.is_ascii_digit()) && is_read(&format!("{text}s"));
    is_number.then(|| format!("the unit is missing: write {text}s for seconds"))
}

/// What to do about a refused value that has quotes around it.
#[must_use]
pub fn quotes_advice(text: &str) -> Option<&'static str> {
    let is_quoted = text.starts_with(['"', '\'', '“', '‘']) && text.ends_with(['"', '\'', '”', '’']);
    is_quoted.then_some("the quotes are part of the value, as after `docker run --env-file`: remove them")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, Default, ExecutorConfig, GatewayConfig, Kind, ManagerConfig, load};

    fn check_every_key<T: Configuration>() {
        for key in T::keys() {
            let load = |text: &str| {
                let loaded = load::<T>(&crate::tests::env(&[(&key.variable(), text)]));
                loaded.map(|it| it.render_show()).map_err(|error| error.to_string())
            };
            let plain = if let Default::Text(text) = key.default { text } else { "" };
            assert_eq!(load(&format!(" {plain}\r")), load(plain), "{}", key.path);
            if let Kind::OneOf(words) = key.kind {
                words.iter().for_each(|it| assert_eq!(load(&it.to_uppercase()), load(it), "{}", key.path));
            }
            if let Kind::OneOf([no, yes @ ("true" | "yes")]) = key.kind {
                assert_eq!(["Off", "0", "True", "1"].map(load), [*no, no, yes, yes].map(load), "{}", key.path);
            }
            if let Kind::Duration { .. } = key.kind {
                for (text, advice) in [("20M", "write 20m"), ("60", "unit is missing"), ("'5s'", "quotes")] {
                    assert!(load(text).is_err_and(|why| why.contains(advice)), "{} = {text}", key.path);
                }
            }
        }
    }

    #[test]
    fn every_key_takes_crlf_and_capitals_and_explains_a_bad_unit() {
        check_every_key::<ManagerConfig>();
        check_every_key::<ExecutorConfig>();
        check_every_key::<GatewayConfig>();
    }

    #[test]
    fn durations_that_are_clear_are_read() {
        for (text, seconds) in [("0", 0), ("2m", 120), ("1m 30s\r", 90), ("1month", 2_630_016)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn a_capital_m_means_months_wherever_months_are_allowed() {
        assert_eq!(duration("2M"), duration("2months"));
        assert_eq!(short_duration("2M").unwrap_err(), "M means months: write 2m for minutes");

        let variables = crate::tests::env(&[("LEASEHOLD__OPLOG__ARCHIVE__AFTER_AGE", "2M")]);
        assert!(load::<ExecutorConfig>(&variables).is_ok());
    }

    #[test]
    fn a_store_that_exists_under_an_untrimmed_name_is_not_exchanged_for_an_empty_one() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}/oplogs\r", folder.path().display());
        assert_eq!(trimmed(&url), url.trim());
        std::fs::create_dir(folder.path().join("oplogs\r")).unwrap();
        assert_eq!(trimmed(&url), url);
    }
}
