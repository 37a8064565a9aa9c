//! Metric names in the docs against those that the code registers.

use crate::{files, is_word, read};
use std::collections::BTreeSet;

/// The string literals that are the first argument of a call of `function`.
fn first_arguments<'a>(source: &'a str, function: &str) -> Vec<&'a str> {
    let call = format!("{function}(");
    let after = source.match_indices(&call).map(|(at, _)| source[at + call.len()..].trim_start());
    after.filter_map(|rest| rest.strip_prefix('"')?.split('"').next()).collect()
}

/// Every metric's name as `/metrics` shows it, but for the `_total` of counters.
fn registered() -> BTreeSet<String> {
    let shipped = |file: &String| file.contains("src/") && !file.contains("tests");
    let mut names = BTreeSet::new();
    for file in files(&[".rs"]).into_iter().filter(shipped) {
        let source = read(&file);
        let prefixes = first_arguments(&source, ".sub_registry_with_prefix");
        assert!(prefixes.len() <= 1, "{file}: several prefixes, which this test cannot tell apart");
        let prefix = prefixes.first().map(|prefix| format!("{prefix}_")).unwrap_or_default();
        let plain = first_arguments(&source, ".register").into_iter().map(str::to_owned);
        let timed = first_arguments(&source, ".register_with_unit").into_iter().map(|name| format!("{name}_seconds"));
        let collected = first_arguments(&source, ".encode_descriptor").into_iter().map(str::to_owned);
        for name in plain.chain(timed).chain(collected) {
            let name = match name.strip_prefix("leasehold_") {
                Some(_) => name,
                // Collectors have no registry of their own, and the gateway's registry begins every name with `leasehold`.
                None if prefix.starts_with("leasehold_") => format!("{prefix}{name}"),
                None => format!("leasehold_{prefix}{name}"),
            };
            names.insert(name);
        }
    }
    names
}

/// The metrics that `file` names, without the suffixes of counters and histograms.
fn named_in(file: &str) -> BTreeSet<String> {
    let text = read(file);
    let names = text.split(|c| !is_word(c)).filter(|word| word.starts_with("leasehold_"));
    names.map(|name| name.trim_end_matches("_total").trim_end_matches("_bucket").to_owned()).collect()
}

/// Case 47.
#[test]
fn the_metrics_page_lists_exactly_the_registered_metrics() {
    let (listed, registered) = (named_in("docs/reference/metrics.md"), registered());
    assert!(registered.len() > 30, "the scan finds what is registered: {registered:?}");
    let unlisted: Vec<_> = registered.difference(&listed).collect();
    let unknown: Vec<_> = listed.difference(&registered).collect();
    assert!(unlisted.is_empty() && unknown.is_empty(), "not listed: {unlisted:?}; no such metric: {unknown:?}");
}

#[test]
fn alerts_and_the_dashboard_name_only_registered_metrics() {
    let registered = registered();
    for file in ["deploy/monitoring/alerts.yaml", "deploy/monitoring/dashboard.json"] {
        let named = named_in(file);
        let unknown: Vec<_> = named.difference(&registered).collect();
        assert!(!named.is_empty() && unknown.is_empty(), "{file}: {unknown:?}");
    }
}

#[test]
fn every_alert_has_a_runbook_entry_and_a_test() {
    let runbook = read("docs/operate/runbook.md");
    let tests = read("deploy/monitoring/alerts-test.yaml");
    for rule in read("deploy/monitoring/alerts.yaml").split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains("runbook: ") && runbook.contains(&format!("| `{name}` |")), "{name} has no runbook");
        assert!(tests.contains(&format!("\"{name}\"")), "{name} has no test");
    }
}
