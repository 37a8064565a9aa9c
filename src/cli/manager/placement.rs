//! `shard-manager move`, `pin`, `unpin`, `park`, `unpark`, `rebalance` and `accept-timeline`.

use super::{Ask, Asked, Change};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, show, table};
use leasehold_config::typed;
use leasehold_model::plan::{By, Evenness, PlannedMoves, Preview, Question};
use leasehold_model::steering::Steer;
use leasehold_model::{ExecutorName, ShardId};
use leasehold_rpc::manager::Manager;
use std::time::Duration;

/// How many shards a line of `rebalance plan` lists.
const LISTED: usize = 12;

#[derive(Debug, clap::Subcommand)]
pub(super) enum PlacementCommand {
    /// Move a shard to an executor; balancing then leaves it alone for ten minutes
    Move {
        /// Its number
        shard: u32,
        /// The executor's name
        #[arg(long, value_name = "NAME")]
        to: ExecutorName,
        #[command(flatten)]
        ask: Change,
    },
    /// Keep a shard at an executor whenever that can serve it
    Pin {
        /// Its number
        shard: u32,
        /// The executor's name
        #[arg(long, value_name = "NAME")]
        to: ExecutorName,
        /// For how long, such as 2h [default: until it is unpinned]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_span)]
        span: Option<Duration>,
        #[command(flatten)]
        ask: Change,
    },
    /// End the pin of a shard
    Unpin {
        /// Its number
        shard: u32,
        #[command(flatten)]
        ask: Change,
    },
    /// Take a shard out of service: nobody loads it, and its callers are refused at once
    Park {
        /// Its number
        shard: u32,
        #[command(flatten)]
        ask: Change,
    },
    /// Let a parked shard be loaded again
    Unpark {
        /// Its number
        shard: u32,
        #[command(flatten)]
        ask: Change,
    },
    /// Pause, resume or preview balancing
    #[command(subcommand)]
    Rebalance(Rebalance),
    /// Grant leases on an earlier timeline of PostgreSQL, and give up all commits of the later ones
    AcceptTimeline {
        /// Its number, as `status` names it
        timeline: u32,
        #[command(flatten)]
        ask: Change,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Rebalance {
    /// Move only shards without an owner, drains, and what you move or pin
    Pause(Change),
    /// Balance again
    Resume(Change),
    /// Print what would move, why, and the spread before and after; changes nothing
    Plan {
        /// count or load [default: the manager's rebalance.by]
        #[arg(long, value_name = "WHAT")]
        by: Option<By>,
        /// As if this executor were drained
        #[arg(long, value_name = "NAME")]
        without: Option<ExecutorName>,
        #[command(flatten)]
        ask: Ask,
    },
}

fn parse_span(text: &str) -> Result<Duration, String> {
    let accepted = Duration::from_millis(1)..=Duration::from_secs(366 * 24 * 3600);
    let span = Some(typed::duration(text)?).filter(|span| accepted.contains(span));
    span.ok_or_else(|| "expected a duration of at most a year, such as 30m or 2h".to_owned())
}

pub(super) async fn run(command: PlacementCommand, options: &ConfigOptions) -> Result<Exit, Failure> {
    let (steer, change) = match command {
        PlacementCommand::Move { shard, to, ask } => (Steer::Move(ShardId(shard), to), ask),
        PlacementCommand::Pin { shard, to, span, ask } => (Steer::Pin(ShardId(shard), to, span), ask),
        PlacementCommand::Unpin { shard, ask } => (Steer::Unpin(ShardId(shard)), ask),
        PlacementCommand::Park { shard, ask } => (Steer::Park(ShardId(shard)), ask),
        PlacementCommand::Unpark { shard, ask } => (Steer::Unpark(ShardId(shard)), ask),
        PlacementCommand::AcceptTimeline { timeline, ask } => (Steer::AcceptTimeline(timeline), ask),
        PlacementCommand::Rebalance(Rebalance::Pause(ask)) => (Steer::Pause, ask),
        PlacementCommand::Rebalance(Rebalance::Resume(ask)) => (Steer::Resume, ask),
        PlacementCommand::Rebalance(Rebalance::Plan { by, without, ask }) => {
            return plan(Question { by, draining: without.map(|name| (name, true)) }, &ask.find(options).await?).await;
        }
    };

    let ask = change.find(options).await?;
    ask.answer(ask.manager().steer(steer.clone(), None)).await?;

    let done = serde_json::json!({ "action": steer.action(), "shard": steer.shard(), "done": steer.to_string() });
    show(&done, ask.json, || match steer {
        Steer::Unpark(shard) => {
            format!(
                "{steer}, if it was parked, and is tried now unless it is served; see `shard-manager explain {shard}`"
            )
        }
        Steer::Move(shard, _) | Steer::Pin(shard, ..) => {
            format!("{steer}; `shard-manager explain {shard}` shows where it is")
        }
        Steer::AcceptTimeline(_) => {
            format!(
                "{steer}; keep the later server stopped. `shard-manager status` shows when leases are granted again"
            )
        }
        Steer::Unpin(_) | Steer::Park(_) | Steer::Pause | Steer::Resume => steer.to_string(),
    })?;
    Ok(Exit::Fine)
}

async fn plan(question: Question, ask: &Asked) -> Result<Exit, Failure> {
    let preview = ask.answer(ask.manager().preview(question)).await?;
    show(&preview, ask.json, || render(&preview))?;
    Ok(Exit::Fine)
}

fn render(Preview { by, has_load, moves, before, after, objections }: &Preview) -> String {
    let count: usize = moves.iter().map(|it| it.shards.len()).sum();
    let idle = if *by == By::Load && !has_load { "; there is no load to speak of yet" } else { "" };
    let mut parts = vec![format!("moves by {}: {count}{idle}", by.as_str())];

    let mut rows = table(&["shards", "from", "to", "why"]);
    for PlannedMoves { from, to, why, shards } in moves {
        let mut listed: Vec<_> = shards.iter().take(LISTED).map(ToString::to_string).collect();
        if shards.len() > LISTED {
            listed.push(format!("... ({} in all)", shards.len()));
        }
        rows.add_row([listed.join(", ").as_str(), from.as_ref().map_or("-", ExecutorName::as_str), to.as_str(), why]);
    }
    if count > 0 {
        parts.push(rows.to_string());
    }

    let mut spread = table(&["spread", "shards on an executor", "busiest / mean load"]);
    for (when, Evenness { fewest_shards, most_shards, busiest_to_mean }) in [("before", before), ("after", after)] {
        let load = busiest_to_mean.map_or_else(|| "unknown".to_owned(), |ratio| format!("{ratio:.2}"));
        spread.add_row([when.to_owned(), format!("{fewest_shards} to {most_shards}"), load]);
    }
    parts.push(spread.to_string());

    if !objections.is_empty() {
        parts.push(format!("given no moves now:\n  {}", objections.join("\n  ")));
    }
    parts.join("\n\n")
}
