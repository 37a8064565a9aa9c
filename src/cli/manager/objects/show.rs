//! `shard-manager objects show`: prints all that is known about one object, as text or as JSON.

use super::ObjectArgs;
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Exit, Failure, show};
use crate::operator::kept::Detailed;
use crate::operator::show::{Live, Shown, Task, explain, json};
use crate::operator::text::{count, line, quoted, size};
use leasehold_model::problem::ProblemStatus;
use leasehold_objects_calls::{LiveStatus, RunningTurn};
use leasehold_objects_storage::{Evidence, problems};
use leasehold_persistence::objects::inspect::{Collection, Extent, MAX_COLLECTIONS, Sent, StoredRow};

/// The most characters that are shown of a state. The next two limits are for entries and arguments, and for errors.
const MAX_STATE: usize = 2000;
const MAX_VALUE: usize = 200;
const MAX_ERROR: usize = 500;

pub(super) async fn run(object: ObjectArgs, limit: u32, options: &ConfigOptions) -> Result<Exit, Failure> {
    let id = object.id()?;
    let namespace = object.namespace.open(options).await?;
    let shown = Shown::read(&namespace, &id, Extent::all(limit), Some(object.https)).await?;
    show(&json::of(&shown), namespace.ask.json, || text(&shown))?;
    Ok(if shown.is_there() { Exit::Fine } else { Exit::Failed })
}

fn field(name: &str, value: &str) -> String {
    format!("{name:<9} {value}")
}

fn text(Shown { namespace, id, shard, stored, kept, live }: &Shown<'_>) -> String {
    let mut lines = vec![format!("{} {} in namespace {}, shard {shard}", id.kind, quoted(&id.key), quoted(namespace))];
    match &stored.row {
        Some(stored) => lines.extend(row(stored)),
        None => lines.push(field("state", "none is stored")),
    }
    match live {
        Ok(live) => lines.extend(cluster(live)),
        Err(why) => lines.push(field("owner", &format!("unknown: {}", line(why, MAX_ERROR)))),
    }
    lines.push(field("size", &format!("{} in its state, logs and maps", size(stored.size()))));
    lines.push(field("results", &count(stored.results)));

    lines.extend(stored.collections.iter().flat_map(collection));
    if stored.has_more_collections {
        lines.push(format!("\nit has more than these {MAX_COLLECTIONS} logs and maps"));
    }
    lines.extend(sent("timers", &stored.timers, |it| message(it, "due")));
    lines.extend(sent("messages", &stored.messages, |it| message(it, "sent")));
    lines.extend(sent("tasks", &stored.tasks, task));
    lines.extend(kept_messages(kept));
    lines.join("\n")
}

fn row(StoredRow { summary, json, hex, alarm_failures, alarm_retry_at, alarm_evidence }: &StoredRow) -> Vec<String> {
    let text = json.as_deref().or(hex.as_deref()).unwrap_or_default();
    let form = if hex.is_some() { "hex " } else { "" };
    let is_cut = text.chars().nth(MAX_STATE).is_some();
    let size = if is_cut { format!(" ({} bytes; --json has all)", summary.bytes) } else { String::new() };
    let alarm =
        summary.alarm.map_or_else(|| "none".to_owned(), |at| when(at) + &failed(*alarm_failures, *alarm_retry_at));

    let state = format!("{form}{}{size}", line(text, MAX_STATE));
    let fields = [field("state", &state), field("version", &summary.version.to_string()), field("alarm", &alarm)];
    fields.into_iter().chain(alarm_evidence.iter().flat_map(evidence)).collect()
}

fn error(text: &str) -> String {
    format!("    error: {}", line(text, MAX_ERROR))
}

fn evidence(Evidence { at_ms, process, attempt, report }: &Evidence) -> Vec<String> {
    let place = process.as_ref().map(|it| format!(" on {}", quoted(it))).unwrap_or_default();
    let mut lines = vec![error(&report.error)];
    lines.extend(report.causes.iter().map(|cause| format!("    caused by: {}", line(cause, MAX_ERROR))));
    lines.push(format!("    failed: {}{place}, attempt {attempt}", when(*at_ms)));
    let traceback = report.traceback.iter().flat_map(|it| it.lines());
    lines.extend(traceback.map(|text| format!("    | {}", line(text, MAX_ERROR))));
    lines
}

fn failed(failures: u32, retry_at: Option<i64>) -> String {
    let next = retry_at.map(|at| format!(", next attempt {}", when(at))).unwrap_or_default();
    if failures == 0 { String::new() } else { format!("; failures: {failures}{next}") }
}

fn cluster(Live { shard, problems, turn, instance }: &Live) -> Vec<String> {
    let owner = shard.owner.as_ref().map_or_else(
        || format!("none; see `shard-manager explain {}`", shard.shard),
        |owner| format!("{} ({}), epoch {}, {}", owner.name, owner.address, shard.epoch, shard.state),
    );

    let turn = match turn {
        Ok(None) => "none has run for a second or more".to_owned(),
        Ok(Some(RunningTurn { ms, waiting, method })) => {
            let what =
                method.as_deref().map_or_else(|| "a block".to_owned(), |name| format!("the method {}", quoted(name)));
            format!("{what} has run for {} s; waiting turns: {waiting}", ms / 1000)
        }
        Err(why) => format!("unknown: {}", line(why, MAX_ERROR)),
    };

    let instance = match instance {
        Ok(None) => Vec::new(),
        Ok(Some(status)) => live_instance(status),
        Err(why) => vec![field("live", &format!("unknown: {}", line(why, MAX_ERROR)))],
    };

    let problems = problems.iter().map(|ProblemStatus { problem, .. }| {
        field("problem", &line(&format!("{}: {}", problem.what, problem.advice), MAX_ERROR))
    });
    [field("owner", &owner), field("turn", &turn)].into_iter().chain(instance).chain(problems).collect()
}

fn live_instance(LiveStatus { counts, last_end, known_since_ms }: &LiveStatus) -> Vec<String> {
    let place = if counts.instances > 0 { "in memory" } else { "not in memory" };
    let mut lines = vec![field("live", &format!("{place}; connections: {}", counts.connections))];
    if let Some(end) = last_end {
        lines.push(field("last end", &format!("{}: {}", when(end.at_ms), line(&explain(end), MAX_ERROR))));
        lines.extend(end.error.as_deref().map(error));
    } else if let Some(since) = known_since_ms {
        lines.push(field("last end", &format!("none since {}; an earlier one is not known here", when(*since))));
    }
    lines
}

/// The heading of a list, such as "timers (25, the first 10)". The list has `all` items, and `shown` of them are
/// printed. `which` is "first" or "last".
fn heading(name: &str, all: u64, which: &str, shown: usize) -> String {
    let part = if all > shown as u64 { format!(", the {which} {shown}") } else { String::new() };
    format!("\n{name} ({}{part})", count(all))
}

fn collection(Collection { name, is_log, count, size: bytes, entries }: &Collection) -> Vec<String> {
    let form = if *is_log { "log" } else { "map" };
    let which = if *is_log { "last" } else { "first" };
    let title = heading(&format!("{form} {}", quoted(name)), *count, which, entries.len());
    let mut lines = vec![format!("{title}, {}", size(*bytes))];
    for entry in entries {
        let place = entry.place();
        let at =
            place.as_number().map_or_else(|| quoted(place.as_key().unwrap_or_default()), |number| number.to_string());
        lines.push(format!("  {at}  {}", line(&entry.value, MAX_VALUE)));
    }
    lines
}

/// Lists timers, messages or tasks. `rows` has their total count, and the first few rows.
fn sent(title: &str, rows: &(u64, Vec<Sent>), describe: impl Fn(&Sent) -> String) -> Vec<String> {
    let (all, first) = rows;
    let mut lines = Vec::new();
    if *all > 0 {
        lines.push(heading(title, *all, "first", first.len()));
    }

    for row in first {
        lines.push(format!("  id {}: {}", row.id, describe(row)));
        lines.push(format!("    arguments: {}", line(&row.args, MAX_VALUE)));
        if let Some(failure) = &row.error {
            lines.extend(failure.evidence.as_ref().map_or_else(|| vec![error(&failure.summary)], evidence));
        }
    }
    lines
}

/// Lists the rejected messages that the object has sent or got. `found` has their total count, and the oldest few.
fn kept_messages(found: &(u64, Vec<Detailed>)) -> Vec<String> {
    let (all, oldest) = found;
    let mut lines = Vec::new();
    if *all > 0 {
        lines.push(heading("kept messages", *all, "first", oldest.len()));
    }

    for Detailed { kept, args } in oldest {
        let from = problems::name(&kept.sender());
        let to = problems::name(&kept.receiver());
        let until = when(kept.until_ms());
        lines.push(format!("  id {}: {} of {to}, from {from}; kept until {until}", kept.id, quoted(&kept.method)));
        lines.push(format!("    arguments: {}", line(&args.text, MAX_VALUE)));
        let reason = line(&format!("{}: {}", kept.code, kept.reason), MAX_ERROR);
        lines.push(format!("    rejected: {}, {reason}", when(kept.rejected_ms)));
    }
    lines
}

fn name(row: &Sent) -> String {
    row.name.as_ref().map(|name| format!(", name {}", quoted(name))).unwrap_or_default()
}

fn message(row: &Sent, time: &str) -> String {
    let method = quoted(&row.method);
    let kind = quoted(&row.to_kind);
    let key = quoted(&row.to_key);
    let state = if row.awaits_operator() {
        "; stopped until it is retried".to_owned()
    } else {
        failed(row.failures, row.retry_at)
    };
    format!("{method} of {kind} {key}, {time} {}{}{state}", when(row.due), name(row))
}

fn task(row: &Sent) -> String {
    let Task { task, state, record, next } = Task::of(row);
    let mut text = format!("{}{}, {state}", quoted(task), name(row));
    if let Some(running) = &record.running {
        text += &format!(" on {} since {}", quoted(&running.process), when(running.since));
    }
    if let Some(at) = next {
        text += &format!(", due {}", when(at));
    }
    if record.attempts > 0 {
        text +=
            &format!("; attempt {}, used tries: {}, crashes: {}", record.attempts, record.used_tries, record.crashes);
    }
    if row.is_failing() {
        text += "; failing";
    }
    text
}
