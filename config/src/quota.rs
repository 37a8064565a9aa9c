//! `[quota.NAME]` of a manager. The user chooses the names, so these keys cannot be in the fixed list in `keys.rs`.

use crate::error::Problem;
use crate::kind::{ambiguous_point, plain_digits, quoted};
use crate::show::ShownValue;
use crate::source::Source;
use crate::typed;
use leasehold_model::InvalidValue;
use leasehold_model::quota::{Definition, Definitions, Limit, MAX_RESOURCES, Options, ResourceName};
use leasehold_model::secret::without_password;
use std::collections::BTreeMap;

const FIELDS: [&str; 7] = ["rate", "burst", "concurrency", "linger", "capacity", "renews", "when_exhausted"];
const WHOLE_NUMBERS: [&str; 3] = ["burst", "concurrency", "capacity"];

/// The end of the manager's sample file.
pub(crate) const SAMPLE: &str = r#"
[quota]
# Limits that all executors share, each under a name of your choice; see docs/ownership/quotas.md.
# A definition is applied when it has changed here. Until then, what `shard-manager quota set` stored counts.
#api = { rate = "600/min", burst = 100 }
#jobs = { concurrency = 20, linger = "30s" }
#budget = { capacity = 5000, renews = "monthly", when_exhausted = "reject" }
"#;

/// The section about quotas in docs/reference/configuration.md.
pub(crate) const REFERENCE: &str = "## Keys of `[quota.NAME]`

A manager takes up to 100 such sections. `NAME` is 1 to 64 of letters, digits, `_` and `-`; in an environment variable it is read
as lower case. Each section has exactly one of `rate`, `concurrency` and `capacity`. A new leader applies a section only if it
differs from the one that was applied last. Deleting a section leaves its resource in place: `shard-manager quota remove` removes it.

| key | default | accepted | meaning |
| --- | --- | --- | --- |
| `rate` | | 1 to 10^9 per `s`, `min`, `h` or `day`, such as `600/min`, `10k/h`, `2M/day` or `900/15min` | Units per time. `900/15min` is stored as `60/min`: only `burst` lets more through at once. A rate that is no whole number per day is refused. |
| `burst` | one second's worth, at least 1 | 1 to 10^9 | With `rate`: the most units at one instant, and the largest reservation. |
| `concurrency` | | 0 to 10^9 | Slots in use at once. |
| `linger` | `0s` | a duration up to 24h | With `concurrency`: for how long a lapsed executor's work may run on, and its slots stay taken. |
| `capacity` | | 0 to 10^15 | Units in all, or per period. |
| `renews` | never | one of daily, weekly, monthly | With `capacity`: it is full again at 00:00 UTC each day, each Monday, or on the first of each month. |
| `when_exhausted` | `wait` | one of wait, reject | Whether a reservation waits within its caller's deadline, or is refused. |

";

/// One `[quota.NAME]` section.
struct Section {
    /// The source that first mentioned it.
    first_seen: Source,
    /// The value of each field from the last source that sets it, and that source.
    fields: BTreeMap<&'static str, (String, Source)>,
}

/// What the sources say under `quota`, still as text.
#[derive(Default)]
pub(crate) struct Sections(BTreeMap<ResourceName, Section>);

pub(crate) fn is_key(key: &str) -> bool {
    key.split('.').next() == Some("quota")
}

impl Sections {
    /// Adds a key under `quota`. `text` is `None` for an empty table. An empty text removes the value that an earlier
    /// source has set.
    pub fn add(&mut self, key: &str, text: Option<String>, place: Source) -> Result<(), Problem> {
        let unknown = |hint| Problem::UnknownKey { key: key.to_owned(), found_in: place.clone(), hint };
        let misspelt = || unknown(format!("a section [quota.NAME] has {}", FIELDS.join(", ")));
        let dotted = |parts: &[&str]| {
            let name = without_password(&parts.join("."));
            let instead = without_password(&parts.join("_"));
            let arithmetic =
                format!("{} ({place}): a quota's name has no dots; use {}", quoted(&name), quoted(&instead));
            Problem::Contradiction { key: "quota", arithmetic }
        };

        let (name, field) = match (&key.split('.').collect::<Vec<_>>()[1..], &text) {
            ([], None) => return Ok(()),
            ([name], None) => (*name, None),
            ([name, field], Some(_)) => (*name, Some(FIELDS.into_iter().find(|it| it == field).ok_or_else(misspelt)?)),
            ([name @ .., field], Some(_)) if name.len() > 1 && FIELDS.contains(field) => return Err(dotted(name)),
            (name @ [.., last], None) if !FIELDS.contains(last) => return Err(dotted(name)),
            _ => return Err(misspelt()),
        };
        let name =
            ResourceName::new(name).map_err(|invalid| unknown(format!("a quota's name is {}", invalid.accepted)))?;

        let section =
            self.0.entry(name).or_insert_with(|| Section { first_seen: place.clone(), fields: BTreeMap::new() });
        if let Some(field) = field
            && let Some(text) = text
        {
            section.fields.insert(field, (text, place));
        }
        section.fields.retain(|_, (text, _)| !text.is_empty());
        Ok(())
    }

    /// Parses the sections into quota definitions. Appends errors to `problems`, and the values for `config show` to
    /// `shown`.
    pub fn read(
        self,
        problems: &mut Vec<Problem>,
        warnings: &mut Vec<String>,
        shown: &mut Vec<ShownValue>,
    ) -> Definitions {
        // These are reported as contradictions, because `Problem::Invalid` can only name a key of the fixed list.
        let mut refuse = |arithmetic| problems.push(Problem::Contradiction { key: "quota", arithmetic });
        if self.0.len() > MAX_RESOURCES {
            refuse(format!("{} resources are defined; at most {MAX_RESOURCES} are accepted", self.0.len()));
        }

        let mut definitions = Definitions::new();
        for (name, mut section) in self.0 {
            match section.definition() {
                Ok(definition) => {
                    for (field, (text, source)) in section.fields.iter_mut().filter(|it| WHOLE_NUMBERS.contains(it.0)) {
                        warnings.extend(ambiguous_point(&format!("quota.{name}.{field}"), text, source));
                        *text = plain_digits(std::mem::take(text));
                    }
                    shown.extend(section.shown(&name, definition));
                    definitions.insert(name, definition);
                }
                Err(InvalidValue { field, accepted, .. }) => refuse(match section.fields.get(field.as_str()) {
                    Some((text, source)) => {
                        let text = quoted(&without_password(text));
                        format!("quota.{name}.{field} = {text} ({source}) is not accepted; expected {accepted}")
                    }
                    None => format!("quota.{name} ({}) has no limit; expected {accepted}", section.first_seen),
                }),
            }
        }
        definitions
    }
}

impl Section {
    fn definition(&self) -> Result<Definition, InvalidValue> {
        let text = |field: &str| self.fields.get(field).map(|(text, _)| text.as_str());
        let whole = |field: &str| {
            let parse = |text: &str| {
                plain_digits(text.to_owned())
                    .parse()
                    .map_err(|_| InvalidValue::new(field, text, "a whole number, 0 or more"))
            };
            text(field).map(parse).transpose()
        };
        let linger = |text| {
            let advice = typed::duration_advice(text).map(|it| format!("; {it}")).unwrap_or_default();
            typed::short_duration(text)
                .map_err(|_| InvalidValue::new("linger", text, format!("a duration such as 30s{advice}")))
        };

        let options = Options {
            rate: text("rate").map(str::parse).transpose()?,
            burst: whole("burst")?,
            concurrency: whole("concurrency")?,
            linger: text("linger").map(linger).transpose()?,
            capacity: whole("capacity")?,
            renews: text("renews").map(|it| it.to_ascii_lowercase().parse()).transpose()?,
            when_exhausted: text("when_exhausted").map(|it| it.to_ascii_lowercase().parse()).transpose()?,
        };
        options.definition()
    }

    fn shown(mut self, name: &ResourceName, definition: Definition) -> Vec<ShownValue> {
        self.fields.entry("when_exhausted").or_insert((definition.when_exhausted.to_string(), Source::Default));
        if let Limit::Rate { burst, .. } = definition.limit {
            self.fields.entry("burst").or_insert((burst.to_string(), Source::Default));
        }

        let mut shown = Vec::new();
        for field in FIELDS {
            if let Some((text, source)) = self.fields.remove(field) {
                shown.push(ShownValue::set(&format!("quota.{name}.{field}"), text, &source));
            }
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::{env, flags};
    use crate::{ExecutorConfig, ManagerConfig, Sources, find_managers, load};

    #[test]
    fn quotas_come_from_all_sources_and_are_shown_with_their_origin() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "[quota.api]\nrate = '60/min'\n[quota.budget]\ncapacity = 5\nrenews = 'daily'").unwrap();
        let sources = Sources {
            file: Some(file.path().to_owned()),
            overrides: vec!["quota.budget.renews=".to_owned()],
            ..env(&[("LEASEHOLD__QUOTA__API__RATE", "600/min")])
        };
        let loaded = load::<ManagerConfig>(&sources).unwrap();
        let limits: Vec<_> = loaded.quotas.values().map(|it| it.limit.to_string()).collect();
        assert_eq!(limits, ["600/min, burst 10", "5 in all"]);
        let origin = |key| loaded.render_show().into_iter().find(|it| it.key == key).unwrap().source;
        assert_eq!([origin("quota.api.rate"), origin("quota.api.burst")], ["LEASEHOLD__QUOTA__API__RATE", "default"]);
        assert!(find_managers("shard-executor", &sources).is_ok(), "a client passes them over");
        assert!(load::<ExecutorConfig>(&sources).unwrap_err().to_string().contains("a setting of shard-manager"));
    }

    #[test]
    fn a_wrong_quota_is_refused_by_its_field() {
        let cases: [(&[&str], &str); 8] = [
            (&["quota.a.rate=fast"], "quota.a.rate = \"fast\" (flag)"),
            (&["quota.a.rate=0/s"], "quota.a.rate = \"0/s\""),
            (&["quota.a.rate=1/s", "quota.a.capacity=5"], "quota.a.capacity = \"5\""),
            (&["quota.a.concurrency=1", "quota.a.burst=5"], "burst only together with rate"),
            (&["quota.a.concurrency=-1"], "quota.a.concurrency"),
            (&["quota.a.burst=5"], "quota.a (flag) has no limit"),
            (&["quota.a.rates=1/s"], "quota.a.rates: unknown key"),
            (&["quota.a b.rate=1/s"], "a quota's name is"),
        ];
        for (given, expected) in cases {
            let error = load::<ManagerConfig>(&flags(given)).unwrap_err().to_string();
            assert!(error.contains(expected), "{given:?}: {error}");
        }
    }
}
