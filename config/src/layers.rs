//! Merges the sources of a configuration, and refuses unknown keys. This is the only module that uses figment.
//!
//! Each source is a *layer*, and a later layer overrides an earlier one. Values stay text here, and `reader` parses
//! them. For an unknown key, the error suggests what may have been meant.

use crate::error::Problem;
use crate::file::{self, FileKey, MAX_FILE_BYTES};
use crate::key::{Default, Key};
use crate::keys::BINARIES;
use crate::kind::{Kind, bare};
use crate::source::{ENV_PREFIX, OF_COMMAND_LINE, OF_PLATFORMS, Source, Sources};
use crate::{Configuration as _, ManagerConfig, Part, quota, typed};
use figment::value::{Dict, Map};
use figment::{Figment, Metadata, Profile, Provider};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

/// The merged sources, and the problems that were found while reading them.
pub(crate) struct Layers {
    figment: Figment,
    /// Which command this is read for.
    binary: &'static str,
    /// The keys of other commands that were ignored. `None` if such keys are refused instead.
    pub passed_over: Option<Vec<String>>,
    keys: &'static [&'static Key],
    /// If the process has several parts, as `shard-manager up` does, the keys of all of them. A key that only another
    /// part knows is ignored, not refused.
    of_other_parts: Vec<&'static Key>,
    /// The source of each value, by the layer's name and the key.
    places: BTreeMap<(String, String), Source>,
    pub quotas: quota::Sections,
    pub problems: Vec<Problem>,
    pub warnings: Vec<String>,
}

/// One source's values, all still text.
struct Layer {
    name: String,
    values: Vec<(String, String)>,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let mut dict = Dict::new();
        for (key, text) in &self.values {
            dict.insert(key.clone(), text.clone().into());
        }
        Ok(Profile::Default.collect(dict))
    }
}

impl Layers {
    /// Reads `sources` for the command `binary`, which knows `keys`.
    pub fn read(binary: &'static str, keys: &'static [&'static Key], sources: &Sources) -> Self {
        Self::defaults(binary, keys).over(sources)
    }

    /// Reads only `keys` of `sources`, which may be meant for any command.
    pub fn of_any_command(binary: &'static str, keys: &'static [&'static Key], sources: &Sources) -> Self {
        Self { passed_over: Some(Vec::new()), ..Self::defaults(binary, keys) }.over(sources)
    }

    /// Reads `sources` for one part of a process.
    pub fn of_part(binary: &'static str, keys: &'static [&'static Key], part: &Part<'_>, sources: &Sources) -> Self {
        let mut layers = Self { of_other_parts: part.keys.concat(), ..Self::defaults(binary, keys) };
        let values = |values: &[(&str, String)]| {
            let value = |(key, text): &(&str, String)| ((*key).to_owned(), text.clone(), Source::Profile(part.command));
            values.iter().map(value).collect()
        };
        layers.add("command", values(part.defaults));

        // Ignore an empty variable for a key that has a default, as the command does with the variables of its flags.
        // For an optional key it is kept, because it unsets a value from the file.
        let required = Vec::from_iter(keys.iter().filter(|key| !key.may_be_empty()));
        let mut sources = sources.clone();
        sources.env.retain(|(name, value)| {
            value.to_str().map(typed::trimmed) != Some("") || !required.iter().any(|key| *name == *key.variable())
        });

        layers = layers.over(&sources);
        layers.add("fixed", values(part.fixed));
        layers
    }

    /// Adds the file, the environment and the flags, in that order.
    fn over(self, sources: &Sources) -> Self {
        let mut layers = self;
        if let Some(path) = &sources.file {
            let problem = |line, message| Problem::File { path: path.clone(), line, message };
            match read_file(path).map(|bytes| crate::text::decode(&bytes)) {
                Ok(Ok(text)) => layers.add_file(path, &text),
                Ok(Err(error)) => layers.problems.push(problem(Some(error.line), error.to_string())),
                Err(message) => layers.problems.push(problem(None, message)),
            }
        }
        layers.add_environment(sources);
        layers.add_flags(&sources.overrides);
        layers
    }

    /// The built-in values alone.
    pub fn defaults(binary: &'static str, keys: &'static [&'static Key]) -> Self {
        let values = keys
            .iter()
            .filter_map(|key| match key.default {
                Default::Text(text) => Some((flat(key.path), text.to_owned())),
                Default::Unset { .. } => None,
            })
            .collect();
        Self {
            figment: Figment::from(Layer { name: "default".into(), values }),
            binary,
            passed_over: None,
            keys,
            of_other_parts: Vec::new(),
            places: BTreeMap::new(),
            quotas: quota::Sections::default(),
            problems: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// The value of `key` from the last layer that sets it, in text form, and its source.
    pub fn value(&self, key: &Key) -> Option<(String, Source)> {
        let value = self.figment.find_value(&flat(key.path)).ok()?;
        let layer = self.figment.get_metadata(value.tag()).map(|metadata| metadata.name.to_string())?;
        let source = self.places.get(&(layer, key.path.to_owned())).cloned().unwrap_or(Source::Default);
        let text = value.into_string()?;
        let word = if let Kind::OneOf(words) = key.kind { typed::word(&text, words) } else { None };
        Some((word.map_or(text, str::to_owned), source))
    }

    pub fn add_file(&mut self, path: &Path, text: &str) {
        let found = match file::flatten(text) {
            Ok(found) => found,
            Err((line, message)) => {
                self.problems.push(Problem::File { path: path.to_owned(), line, message });
                return;
            }
        };

        let mut values = Vec::new();
        for FileKey { path: key, text, line } in found {
            let place = Source::File { path: path.to_owned(), line };
            match text {
                Some(text) => values.push((key, text, place)),
                None if quota::is_key(&key) => self.add_quota(&key, None, place),
                None if self.keys.iter().chain(&self.of_other_parts).any(|known| known.is_in(&key)) => {}
                None if self.passed_over.is_some() && owner_of(|known| known.is_in(&key)).is_some() => {}
                None => self.unknown(&key, place),
            }
        }
        self.add("file", values);
    }

    fn add_environment(&mut self, sources: &Sources) {
        let mut values = Vec::new();
        for (variable, value) in &sources.env {
            let variable = variable.to_string_lossy();
            let Some(rest) = variable.strip_prefix(ENV_PREFIX) else {
                // Kubernetes sets LEASEHOLD_PORT=tcp://… for a service of that name.
                if !value.as_encoded_bytes().starts_with(b"tcp://") {
                    self.warnings.extend(self.near_miss_warning(&variable));
                }
                continue;
            };
            let key = rest.to_lowercase().replace("__", ".");
            let Some(value) = value.to_str() else {
                self.problems.push(Problem::Environment { variable: variable.into_owned() });
                continue;
            };
            // One environment often serves several processes, so a setting of another command is no mistake here.
            if !self.knows(&key)
                && !self.is_of_other_part(&key)
                && let Some(owner) = owner_of(|known| known.path == key)
            {
                match &mut self.passed_over {
                    Some(passed_over) => passed_over.push(key),
                    None => {
                        self.warnings.push(format!("{variable} is a setting of {owner}: not used by {}", self.binary));
                    }
                }
                continue;
            }
            values.push((key, typed::trimmed(value).to_owned(), Source::Environment(variable.into_owned())));
        }
        self.add("environment", values);
    }

    /// Returns a warning if the unknown `variable` looks like a misspelling of a known variable.
    fn near_miss_warning(&self, variable: &str) -> Option<String> {
        if OF_COMMAND_LINE.contains(&variable) {
            return None;
        }
        let written = variable.strip_prefix("LEASEHOLD_")?;
        let written: String = written.to_lowercase().replace("__", "_").chars().take(64).collect();

        let alike = |key: &Key| strsim::normalized_damerau_levenshtein(&written, &key.path.replace('.', "_"));
        let of_flag = || {
            // Most variables of flags are read only by a unit (`shard-manager up`), so other commands suggest none. A
            // unit is recognized by having other parts.
            if self.of_other_parts.is_empty() {
                return None;
            }
            let is_near = |known: &&&str| {
                strsim::damerau_levenshtein(&written, &known.trim_start_matches("LEASEHOLD_").to_lowercase()) <= 1
            };
            OF_COMMAND_LINE.iter().chain(OF_PLATFORMS).find(is_near).map(ToString::to_string)
        };
        let known = nearest(self.keys, ALIKE_IN_ALL, alike).map(Key::variable).or_else(of_flag)?;
        Some(format!("{} sets nothing; did you mean {known}?", bare(variable)))
    }

    fn add_flags(&mut self, flags: &[String]) {
        let mut values = Vec::new();
        for flag in flags {
            match flag.split_once('=') {
                Some((key, value)) => {
                    values.push((key.trim().to_owned(), typed::trimmed(value).to_owned(), Source::Flag))
                }
                None => self.problems.push(Problem::Flag { flag: flag.clone() }),
            }
        }
        self.add("flag", values);
    }

    fn add(&mut self, layer: &str, found: Vec<(String, String, Source)>) {
        let mut values = Vec::new();
        for (key, text, place) in found {
            if self.knows(&key) {
                self.places.insert((layer.to_owned(), key.clone()), place);
                values.push((flat(&key), text));
            } else if quota::is_key(&key) {
                self.add_quota(&key, Some(text), place);
            } else if !self.is_of_other_part(&key) {
                self.unknown(&key, place);
            }
        }
        let figment = std::mem::take(&mut self.figment);
        self.figment = figment.merge(Layer { name: layer.to_owned(), values });
    }

    /// Adds a key under `quota`. Only a manager reads these. Other commands treat them like any other manager's key.
    fn add_quota(&mut self, key: &str, text: Option<String>, place: Source) {
        let owner = ManagerConfig::BINARY;
        let binary = self.binary;
        if self.passed_over.is_some() || (binary != owner && !self.of_other_parts.is_empty()) {
            return;
        }

        if binary == owner {
            if let Err(problem) = self.quotas.add(key, text, place) {
                self.problems.push(problem);
            }
        } else if let Source::Environment(variable) = &place {
            self.warnings.push(format!("{variable} is a setting of {owner}: not used by {binary}"));
        } else {
            let hint = format!("it is a setting of {owner}, not of {binary}");
            self.problems.push(Problem::UnknownKey { key: key.to_owned(), found_in: place, hint });
        }
    }

    fn knows(&self, key: &str) -> bool {
        self.keys.iter().any(|known| known.path == key)
    }

    fn is_of_other_part(&self, key: &str) -> bool {
        self.of_other_parts.iter().any(|known| known.path == key)
    }

    fn unknown(&mut self, key: &str, found_in: Source) {
        let owner = owner_of(|known| known.path == key);
        if owner.is_some()
            && let Some(passed_over) = &mut self.passed_over
        {
            return passed_over.push(key.to_owned());
        }

        let hint = match owner {
            Some(owner) => format!("it is a setting of {owner}, not of {}", self.binary),
            None => hint(key, self.binary, &[self.keys, &self.of_other_parts].concat()),
        };
        self.problems.push(Problem::UnknownKey { key: key.to_owned(), found_in, hint });
    }
}

/// The name under which figment stores `key`. It has no dots, because figment would nest at them, and a table in the
/// place of a value could then hide the key.
fn flat(key: &str) -> String {
    key.replace('.', "__")
}

/// The first command that has a key for which `matches` holds.
fn owner_of(matches: impl Fn(&Key) -> bool) -> Option<&'static str> {
    BINARIES.iter().find(|(_, keys)| keys.iter().any(|known| matches(known))).map(|(binary, _)| *binary)
}

/// How similar a key must be to be suggested for an unknown one, from 0 to 1. A poor guess would mislead.
const ALIKE: f64 = 0.6;
/// The least similarity if only one part of the key is compared: its section, or the name within it.
const ALIKE_IN_PART: f64 = 0.75;
/// The least similarity for a warning about a misspelt variable. It is high, because the variable may be meant for
/// another program: Kubernetes, for example, sets variables that begin with `LEASEHOLD_`.
const ALIKE_IN_ALL: f64 = 0.85;

/// The hint for the unknown `key`. It suggests a similar key if there is one. Failing that, it lists the keys of a
/// similar section. Failing that too, it names the command that shows all keys.
fn hint(key: &str, binary: &str, keys: &[&'static Key]) -> String {
    // Long keys are compared by their beginning.
    let key: String = key.chars().take(64).collect();
    let first = key.split('.').next().unwrap_or_default();
    let last = key.rsplit('.').next().unwrap_or_default();
    let alike = strsim::normalized_damerau_levenshtein;

    if let Some(known) = nearest(keys, ALIKE, |known| alike(&key, known.path)) {
        return format!("did you mean {}?", known.path);
    }

    // Try the name without its section, unless the key looks like a section. `lease` is both a section and a name.
    let is_section = nearest(keys, ALIKE_IN_PART, |known| alike(&key, known.section())).is_some();
    if !is_section && let Some(known) = nearest(keys, ALIKE_IN_PART, |known| alike(last, known.name())) {
        return format!("did you mean {}?", known.path);
    }

    if let Some(known) = nearest(keys, ALIKE, |known| alike(first, known.section())) {
        let section = known.section();
        let of: Vec<_> = keys.iter().filter(|key| key.section() == section).map(|key| key.path).collect();
        return format!("section {section} has {}", of.join(", "));
    }

    let command = match binary.split_once(' ') {
        Some((binary, part)) => format!("{binary} config --{part} default"),
        None => format!("{binary} config default"),
    };
    format!("nothing is called like that; {command} shows every key")
}

/// The first of the keys with the greatest score, if that is `least` or more.
fn nearest(keys: &[&'static Key], least: f64, score: impl Fn(&Key) -> f64) -> Option<&'static Key> {
    let scored = keys.iter().rev().map(|key| (*key, score(key))).filter(|(_, score)| *score >= least);
    scored.max_by(|(_, a), (_, b)| a.total_cmp(b)).map(|(key, _)| key)
}

/// The content of the configuration file.
///
/// # Errors
/// A message for people, if the file is missing, unreadable or too large.
fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let file = std::fs::File::open(path).map_err(|error| format!("cannot be read: {error}"))?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("is larger than {MAX_FILE_BYTES} bytes"));
    }
    Ok(bytes)
}
