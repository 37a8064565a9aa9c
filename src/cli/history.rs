//! `shard-manager history` and `watch`: print the moves of shards, past ones or as they happen.

use super::status::when;
use super::{Exit, Failure, say, table};
use chrono::Utc;
use leasehold_config::typed;
use leasehold_model::error::CallError;
use leasehold_model::history::{Entry, Query, Run, Transfer};
use leasehold_model::report::span;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::{ExecutorName, ShardId};
use leasehold_rpc::manager::Manager;
use serde_json::json;
use std::time::Duration;

/// How often `watch` polls the manager.
const POLL: Duration = Duration::from_secs(1);
/// How many ranges of consecutive shards one line lists.
const LISTED: usize = 3;

/// Which moves to show.
#[derive(Debug, clap::Args)]
pub(super) struct Filter {
    /// Only this shard
    #[arg(long, value_name = "N")]
    shard: Option<u32>,
    /// Only what came from this executor or went to it
    #[arg(long, value_name = "NAME")]
    executor: Option<ExecutorName>,
    /// Only this far back, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = typed::duration)]
    since: Option<Duration>,
}

impl From<Filter> for Query {
    fn from(Filter { shard, executor, since }: Filter) -> Self {
        let back = since.map(|since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX));
        let since_ms = back.map(|back| Utc::now().timestamp_millis().saturating_sub(back));
        Self { shard: shard.map(ShardId), executor, since_ms, ..Self::default() }
    }
}

/// Reads the history that matches `query`, page by page.
pub(super) async fn read(manager: &impl Manager, mut query: Query) -> Result<Vec<Entry>, CallError> {
    let mut entries = Vec::new();
    loop {
        let page = manager.history(query.clone()).await?;
        let Some(last) = page.last().filter(|last| last.revision > query.after) else { return Ok(entries) };
        query.after = last.revision;
        entries.extend(page);
    }
}

pub(super) fn render(entries: &[Entry]) -> String {
    let mut rows = table(&["time", "shards", "from", "to", "epoch", "not served", "cause"]);
    rows.add_rows(entries.iter().flat_map(|entry| entry.transfers.iter().map(|it| cells(entry.at_ms, it))));
    if rows.is_empty() { "no move is recorded".to_owned() } else { rows.to_string() }
}

fn cells(at_ms: i64, transfer: &Transfer) -> [String; 7] {
    let Transfer { count, shards, from, to, cause, asked_by, not_served_ms, .. } = transfer;
    let range = |first: u64, last: u64| if first == last { first.to_string() } else { format!("{first}-{last}") };
    let mut runs: Vec<_> = shards.iter().take(LISTED).map(|run| range(run.0.into(), run.1.into())).collect();
    if shards.iter().take(LISTED).map(|Run(first, last, _)| last.abs_diff(*first) + 1).sum::<u32>() < *count {
        runs.push(format!("... ({count} in all)"));
    }

    let epochs = || shards.iter().map(|Run(.., epoch)| *epoch);
    let name = |name: &Option<ExecutorName>| name.as_ref().map_or("-", ExecutorName::as_str).to_owned();
    [
        when(at_ms),
        runs.join(", "),
        name(from),
        name(to),
        epochs().min().zip(epochs().max()).map_or_else(|| "-".to_owned(), |(low, high)| range(low, high)),
        not_served_ms.map_or_else(|| if to.is_some() { "unknown" } else { "-" }.to_owned(), span),
        asked_by.as_ref().map_or_else(|| cause.clone(), |by| format!("{cause} by {by}")),
    ]
}

/// Prints each move that happens after the status `first` was taken. Also prints the cluster's one-sentence summary
/// whenever that changes. It keeps trying while no manager answers.
pub(super) async fn watch(manager: &impl Manager, first: ClusterStatus, json: bool) -> Result<Exit, Failure> {
    let sentence_of = |report: ClusterStatus| report.summary.map(|summary| summary.sentence).unwrap_or_default();
    let mut query = Query { after: first.revision, ..Query::default() };
    let mut sentence = sentence_of(first);
    let mut shown = String::new();

    loop {
        if sentence != shown {
            let at_ms = Utc::now().timestamp_millis();
            let line = json!({ "at_ms": at_ms, "sentence": sentence });
            say(&if json { line.to_string() } else { format!("{}  {sentence}", when(at_ms)) })?;
            shown = sentence;
        }

        tokio::time::sleep(POLL).await;
        sentence = match tokio::try_join!(manager.status(Detail::Full), read(manager, query.clone())) {
            Ok((report, entries)) => {
                // After a backup is restored, the revision is lower than before.
                query.after = entries.last().map_or(query.after.min(report.revision), |last| last.revision);
                for entry in &entries {
                    print_entry(entry, json)?;
                }
                sentence_of(report)
            }
            Err(error) => format!("The cluster's state is unknown: {error}."),
        };
    }
}

fn print_entry(entry: &Entry, json: bool) -> Result<(), Failure> {
    if json {
        return say(&json!(entry).to_string());
    }

    for transfer in &entry.transfers {
        let [time, shards, from, to, epoch, gap, cause] = cells(entry.at_ms, transfer);
        let line = if transfer.count == 0 {
            format!("{time}  {cause}")
        } else if transfer.to.is_some() {
            format!("{time}  shards {shards}: {from} -> {to} at epoch {epoch}; {cause}; not served: {gap}")
        } else {
            format!("{time}  shards {shards}: taken from {from}; {cause}")
        };
        say(&line)?;
    }
    Ok(())
}
