//! Merges OpenMetrics texts. A scraper wants each family in one piece, and each series once.

use std::collections::{BTreeMap, HashSet};

pub(super) const END: &str = "# EOF\n";
/// What is taken from an application. It has the unit's certificates, whose alert would come once more for each copy.
const OF_APPLICATION: [&str; 2] = ["leasehold_objects_", "leasehold_executor_"];

#[derive(Default)]
pub(super) struct Families {
    by_name: BTreeMap<String, Family>,
    series: HashSet<String>,
}

#[derive(Default)]
struct Family {
    /// By `HELP`, `TYPE` and `UNIT`.
    metadata: BTreeMap<String, String>,
    samples: String,
}

impl Families {
    /// The series of an application get the label `copy`. Of two equal series, the first counts.
    pub fn add(&mut self, text: &str, copy: Option<u32>) {
        let mut family = None;
        for line in text.lines() {
            if let Some(comment) = line.strip_prefix("# ") {
                let [field, name, value] = Vec::from_iter(comment.splitn(3, ' '))[..] else { continue };
                let is_taken = copy.is_none() || OF_APPLICATION.iter().any(|prefix| name.starts_with(prefix));
                family = if is_taken { Some(self.by_name.entry(name.to_owned()).or_default()) } else { None };
                if let Some(family) = &mut family {
                    family.metadata.insert(field.to_owned(), value.to_owned());
                }
            } else if let (Some(family), Some((series, value))) = (&mut family, line.rsplit_once(' ')) {
                let series = copy.map_or_else(|| series.to_owned(), |copy| labelled(series, copy));
                if !self.series.contains(&series) {
                    family.samples.extend([series.as_str(), " ", value, "\n"]);
                    self.series.insert(series);
                }
            }
        }
    }

    /// Prometheus's own format has no units and no end, and names a counter with its suffix.
    pub fn text(&self, is_open_metrics: bool) -> String {
        let mut text = String::new();
        for (name, Family { metadata, samples }) in &self.by_name {
            let is_counter = metadata.get("TYPE").is_some_and(|it| it == "counter");
            let suffix = if is_counter && !is_open_metrics { "_total" } else { "" };
            for (field, value) in metadata.iter().filter(|(field, _)| is_open_metrics || *field != "UNIT") {
                text += &format!("# {field} {name}{suffix} {value}\n");
            }
            if is_open_metrics {
                text += samples;
            } else {
                text.extend(samples.split_inclusive('\n').flat_map(with_plain_bound));
            }
        }
        text + if is_open_metrics { END } else { "" }
    }
}

/// Prometheus's own format has `le="2"` for `le="2.0"`, and a scraper would take the two for different series.
fn with_plain_bound(sample: &str) -> [&str; 2] {
    let rest = ["{le=\"", ",le=\""].into_iter().find_map(|label| Some(sample.split_once(label)?.1));
    let end = rest.and_then(|rest| Some(sample.len() - rest.len() + rest.find('"')?));
    let (before, after) = sample.split_at(end.unwrap_or(0));
    [before.strip_suffix(".0").unwrap_or(before), after]
}

fn labelled(series: &str, copy: u32) -> String {
    let (name, rest) = series.split_once('{').unwrap_or((series, "}"));
    let comma = if rest == "}" { "" } else { "," };
    format!("{name}{{copy=\"{copy}\"{comma}{rest}")
}
