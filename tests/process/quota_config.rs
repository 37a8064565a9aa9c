//! Quotas as people write them in a configuration.

use crate::processes::{Place, refused, text};
use leasehold_model::quota::Rate;
use serde_json::Value;
use std::process::Output;

fn config(file: &str, command: &[&str]) -> Output {
    let place = Place::new();
    std::fs::write(place.path().join("manager.toml"), file).unwrap();
    place.manager(&[&["--config", "manager.toml", "config"], command].concat())
}

#[test]
fn a_rate_is_converted_exactly_or_refused() {
    for (written, stored) in [
        ("10k/min", "10000/min"),
        ("2M/day", "2000000/day"),
        ("600 / min", "600/min"),
        ("5000/hr", "5000/h"),
        ("900/15min", "60/min"),
        ("100 / 15 minutes", "400/h"),
        ("5/10s", "30/min"),
        ("1/2h", "12/day"),
        ("700/7d", "100/day"),
    ] {
        assert_eq!(written.parse::<Rate>().map(|rate| rate.to_string()), Ok(stored.to_owned()));
    }
    for written in ["1/0s", "1/ms", "1m/s", "1.5/s", "k/s", "1/15", "1/", "1 0/s", "18446744073709551615k/s"] {
        assert!(written.parse::<Rate>().is_err(), "{written}");
    }
    refused(&config("[quota.api]\nrate = '100/7min'", &["check"]), 78, &["quota.api.rate", "20571/day"]);
}

#[test]
fn a_point_between_thousands_is_shown_as_what_it_means_with_a_warning() {
    let output = config("[quota.tokens]\ncapacity = 50.000\n[cluster]\nshard_count = 1.000", &["show", "--json"]);
    let (shown, warned): (Vec<Value>, _) = (serde_json::from_slice(&output.stdout).unwrap(), text(&output.stderr));
    for (key, value) in [("quota.tokens.capacity", "50"), ("cluster.shard_count", "1")] {
        assert_eq!(shown.iter().find(|row| row["key"] == key).unwrap()["value"], value);
        assert!(warned.lines().any(|line| line.contains(key) && line.contains(&format!("{value}000"))), "{warned}");
    }
}

#[test]
fn a_dot_in_a_quotas_name_is_named_as_the_fault() {
    for file in ["[quota.\"gpt-4.1\"]\nrate = '600/min'", "[quota.gpt-4.1]"] {
        let output = config(file, &["check"]);
        refused(&output, 78, &["name has no dots", "gpt-4_1"]);
        assert!(!text(&output.stderr).contains("unknown key"));
    }
}
