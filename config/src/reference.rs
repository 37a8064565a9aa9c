//! The tables of docs/reference/configuration.md, made from the list of keys.

use crate::key::{Default, Key};
use crate::keys::{EXECUTOR, GATEWAY, MANAGER};
use crate::kind::{Kind, show_duration};
use crate::quota;
use crate::render::push;
use crate::sections::Lease;
use leasehold_model::lease::{Allowance, Profile};

/// Each kind of process and its keys.
static PROCESSES: [(&str, &[&Key]); 3] = [("manager", MANAGER), ("executor", EXECUTOR), ("gateway", GATEWAY)];

/// The definitions of one key, each with the process that it belongs to. Its default, for example, can differ between
/// processes.
type Variants = Vec<(&'static str, &'static Key)>;

/// Renders the tables of docs/reference/configuration.md. Each key appears once, grouped by the processes that have it.
/// The last table has the times that are derived from each lease profile.
#[must_use]
pub fn render_reference() -> String {
    let mut tables: Vec<(Vec<&str>, Vec<String>)> = Vec::new();
    for key in PROCESSES.iter().flat_map(|(_, keys)| *keys) {
        let variants = variants(key.path);
        let processes: Vec<&str> = variants.iter().map(|(process, _)| *process).collect();
        let row = row(&variants);
        match tables.iter_mut().find(|(of, _)| *of == processes) {
            Some((_, rows)) if rows.contains(&row) => {}
            Some((_, rows)) => rows.push(row),
            None => tables.push((processes, vec![row])),
        }
    }
    tables.sort_by_key(|(processes, _)| std::cmp::Reverse(processes.len()));

    let mut out = String::new();
    for (processes, rows) in tables {
        let whose = if processes.len() == PROCESSES.len() {
            "every process".to_owned()
        } else {
            format!("the {}", processes.join(" and the "))
        };
        let head = "| key | default | accepted | meaning |\n| --- | --- | --- | --- |";
        push(&mut out, format_args!("## Keys of {whose}\n\n{head}\n{}\n\n", rows.join("\n")));
    }
    out + quota::REFERENCE + &profiles()
}

fn variants(path: &str) -> Variants {
    let find = |(process, keys): &(&'static str, &[&'static Key])| {
        Some((*process, *keys.iter().find(|key| key.path == path)?))
    };
    PROCESSES.iter().filter_map(find).collect()
}

fn row(variants: &Variants) -> String {
    let default = cell(variants, |key| match key.default {
        Default::Text(text) => format!("`{text}`"),
        Default::Unset { then, .. } => then.to_owned(),
    });
    let accepted = cell(variants, accepted);
    let meaning = cell(variants, |key| key.meaning.to_owned());
    format!("| `{}` | {default} | {accepted} | {meaning} |", variants[0].1.path)
}

/// The text of a table cell. If it differs between processes, the cell has one line for each process.
fn cell(variants: &Variants, text: impl Fn(&Key) -> String) -> String {
    let first = text(variants[0].1);
    if variants.iter().all(|(_, key)| text(key) == first) {
        return first;
    }
    let each: Vec<_> = variants.iter().map(|(process, key)| format!("*{process}:* {}", text(key))).collect();
    each.join("<br>")
}

/// What is accepted, in short. The head of the page explains the kinds that many keys have.
#[allow(clippy::wildcard_enum_match_arm, reason = "the other kinds need their whole text")]
fn accepted(key: &Key) -> String {
    match key.kind {
        Kind::Duration { min, max } => format!("{} to {}", show_duration(min), show_duration(max)),
        Kind::Whole { min, max } => format!("{min} to {max}"),
        Kind::OneOf(words) => words.join(", "),
        Kind::Name if key.accepted() == key.kind.accepted() => "name".to_owned(),
        Kind::Address => "host:port".to_owned(),
        Kind::Addresses if key.accepted() == key.kind.accepted() => "addresses".to_owned(),
        Kind::Listen => "IP:port".to_owned(),
        Kind::Archive => "file:///FOLDER, s3://BUCKET/PREFIX".to_owned(),
        Kind::Apps => "up to 64 of TYPE=URL".to_owned(),
        Kind::List if key.accepted() == key.kind.accepted() => "up to 64 names".to_owned(),
        Kind::File => "file".to_owned(),
        _ => key.accepted(),
    }
}

fn profiles() -> String {
    let mut out = String::new();
    out.push_str("## What follows from a lease profile\n\n`config show` explains each value.\n\n");
    out.push_str("| value | wan | lan | fast | computed as |\n| --- | --- | --- | --- | --- |\n");
    let of = |profile: Profile| {
        let lease = Lease { profile, times: profile.into(), allowance: Allowance::default() };
        let mut shown = lease.shown_of_manager();
        shown.extend(lease.shown_of_executor().into_iter().rev().take(1));
        shown
    };

    for ((wan, lan), fast) in of(Profile::Wan).into_iter().zip(of(Profile::Lan)).zip(of(Profile::Fast)) {
        let values = format!("`{}` | `{}` | `{}`", wan.value, lan.value, fast.value);
        push(&mut out, format_args!("| `{}` | {values} | {} |\n", wan.key, wan.source));
    }

    let least = |profile: Profile| show_duration(profile.call_deadline_floor() * 3);
    push(
        &mut out,
        format_args!(
            "| least `lease.duration` | `{}` | `{}` | `{}` | 3 × lease.call_deadline_floor |\n",
            least(Profile::Wan),
            least(Profile::Lan),
            least(Profile::Fast)
        ),
    );
    out
}
