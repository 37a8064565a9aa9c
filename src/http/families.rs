//! Merges several OpenMetrics texts into one.
//!
//! A *family* is all series with one metric name. Texts cannot simply be joined, because a scraper wants each family in
//! one piece, and each series only once.

use std::collections::{BTreeMap, HashSet};

/// The last line of an OpenMetrics text.
pub(super) const END: &str = "# EOF\n";
/// The prefixes of the families that are taken from an application. The metric of certificate expiry is left out. The
/// application uses the certificates of its unit (`shard-manager up`), which reports them already, so an alert would
/// fire again for each copy of the application.
const OF_APPLICATION: [&str; 2] = ["leasehold_objects_", "leasehold_executor_"];

#[derive(Default)]
pub(super) struct Families {
    by_name: BTreeMap<String, Family>,
    series: HashSet<String>,
}

#[derive(Default)]
struct Family {
    /// The values of the `HELP`, `TYPE` and `UNIT` lines, by those words.
    metadata: BTreeMap<String, String>,
    samples: String,
}

impl Families {
    /// Adds the families of `text`. If it is from a copy of the application, its series get the label `copy`.
    /// Of two equal series, the first is kept.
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
            } else if let Some(family) = &mut family
                && let Some((series, value)) = line.rsplit_once(' ')
            {
                let series = copy.map_or_else(|| series.to_owned(), |copy| labelled(series, copy));
                if !self.series.contains(&series) {
                    family.samples.extend([series.as_str(), " ", value, "\n"]);
                    self.series.insert(series);
                }
            }
        }
    }

    /// The merged text, in OpenMetrics or in Prometheus's own format. The latter has no units and no [`END`], and names
    /// a counter with its suffix.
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

/// Removes the `.0` from the bound of a histogram bucket. Returns the text of `sample` before and after it.
///
/// Prometheus's own format writes `le="2"` for `le="2.0"`, and a scraper would treat the two as different series.
fn with_plain_bound(sample: &str) -> [&str; 2] {
    let from_bound = ["{le=\"", ",le=\""].into_iter().find_map(|label| Some(sample.split_once(label)?.1));
    let end = from_bound.and_then(|rest| Some(sample.len() - rest.len() + rest.find('"')?));
    let (before, after) = sample.split_at(end.unwrap_or(0));
    [before.strip_suffix(".0").unwrap_or(before), after]
}

fn labelled(series: &str, copy: u32) -> String {
    let (name, rest) = series.split_once('{').unwrap_or((series, "}"));
    let comma = if rest == "}" { "" } else { "," };
    format!("{name}{{copy=\"{copy}\"{comma}{rest}")
}
