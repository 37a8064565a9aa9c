//! `shard-manager quota`: lists, explains and changes the cluster's quotas.

mod render;

use super::{Ask, Asked, Change};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, number, show};
use leasehold_config::typed;
use leasehold_model::quota::{
    CreditId, Definition, Limit, MAX_AMOUNT, Options, QuotaChange, Rate, ResourceName, ResourceStatus, WhenExhausted,
};
use leasehold_model::{ExecutorName, InvalidValue};
use leasehold_rpc::manager::Manager;
use serde_json::json;
use std::time::Duration;

#[derive(Debug, clap::Subcommand)]
pub(super) enum QuotaCommand {
    /// Every resource with its limit and its use
    List(Ask),
    /// Who holds how much of a resource, who waits, and what was written off
    Explain {
        /// The resource
        name: ResourceName,
        #[command(flatten)]
        ask: Ask,
    },
    /// Define a resource, or change the given fields of one; refills nothing
    Set {
        /// The resource
        name: ResourceName,
        #[command(flatten)]
        fields: Fields,
        #[command(flatten)]
        ask: Change,
    },
    /// Give back capacity that was written off when an executor's lease lapsed, or forgive a rate's debt
    Credit {
        /// The resource
        name: ResourceName,
        /// How much
        #[arg(value_parser = number::<u64>(1, MAX_AMOUNT))]
        amount: u64,
        /// The id of an earlier attempt; a credit counts once for each id [default: a new one]
        #[arg(long, value_name = "UUID")]
        id: Option<CreditId>,
        #[command(flatten)]
        ask: Change,
    },
    /// Free the slots that linger after their executor has gone; make sure that its work has ended
    Free {
        /// The resource
        name: ResourceName,
        /// Only the slots of this executor
        #[arg(long, value_name = "NAME")]
        executor: Option<ExecutorName>,
        #[command(flatten)]
        ask: Change,
    },
    /// Remove a resource: all reservations of it are refused
    Remove {
        /// The resource
        name: ResourceName,
        #[command(flatten)]
        ask: Change,
    },
}

/// The fields of `[quota.NAME]`.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub(super) struct Fields {
    /// Units per s, min, h or day, such as 600/min
    #[arg(long, conflicts_with_all = ["concurrency", "capacity"])]
    rate: Option<Rate>,
    /// With a rate: the most units at one instant [default: one second's worth]
    #[arg(long, value_name = "N")]
    burst: Option<u64>,
    /// Slots in use at once
    #[arg(long, value_name = "N", conflicts_with = "capacity")]
    concurrency: Option<u64>,
    /// With a concurrency: for how long a lapsed executor's slots stay taken
    #[arg(long, value_name = "DURATION", value_parser = typed::short_duration)]
    linger: Option<Duration>,
    /// Units in all, or per period
    #[arg(long, value_name = "N")]
    capacity: Option<u64>,
    /// With a capacity: when it is full again, at 00:00 UTC
    #[arg(long, value_parser = ["daily", "weekly", "monthly", "never"])]
    renews: Option<String>,
    /// wait or reject [default: wait]
    #[arg(long, value_name = "MODE", value_parser = |word: &str| word.to_ascii_lowercase().parse::<WhenExhausted>())]
    when_exhausted: Option<WhenExhausted>,
}

impl Fields {
    /// Applies these fields on top of the `stored` definition. Fields that are not given keep their stored values. The
    /// exception is a burst that equals the old rate's default: it becomes the default for the new rate.
    fn over(self, stored: Option<Definition>) -> Result<Definition, InvalidValue> {
        // If the command would change the quota's kind, such as from a rate to a capacity, ignore the stored fields.
        // The manager then refuses the change, and explains why.
        let same_kind = |stored: &Definition| match stored.limit {
            Limit::Rate { .. } => self.concurrency.or(self.capacity).is_none(),
            Limit::Concurrency { .. } => self.rate.is_none() && self.capacity.is_none(),
            Limit::Capacity { .. } => self.rate.is_none() && self.concurrency.is_none(),
        };
        let old = stored.filter(same_kind).map(Options::from).unwrap_or_default();
        let is_default_burst = old.burst == old.rate.map(Rate::default_burst);
        let old_burst = if is_default_burst { None } else { old.burst };

        let options = Options {
            rate: self.rate.or(old.rate),
            burst: self.burst.or(old_burst),
            concurrency: self.concurrency.or(old.concurrency),
            linger: self.linger.or(old.linger),
            capacity: self.capacity.or(old.capacity),
            renews: match self.renews.map(|word| word.to_ascii_lowercase()).as_deref() {
                None => old.renews,
                Some("never") => None,
                Some(word) => Some(word.parse()?),
            },
            when_exhausted: self.when_exhausted.or(old.when_exhausted),
        };
        options.definition()
    }
}

pub(super) async fn run(command: QuotaCommand, options: &ConfigOptions) -> Result<Exit, Failure> {
    match command {
        QuotaCommand::List(ask) => {
            let ask = ask.find(options).await?;
            let all = ask.answer(ask.manager().quotas(None)).await?;
            show(&all, ask.json, || render::list(&all))?;
        }
        QuotaCommand::Explain { name, ask } => {
            let ask = ask.find(options).await?;
            let status = explain(&name, &ask).await?;
            show(&status, ask.json, || render::explain(&status))?;
        }
        QuotaCommand::Set { name, fields, ask } => set(name, fields, &ask.find(options).await?).await?,
        QuotaCommand::Credit { name, amount, id, ask } => {
            credit(name, amount, id.unwrap_or_else(CreditId::new_v4), &ask.find(options).await?).await?;
        }
        QuotaCommand::Free { name, executor, ask } => free(name, executor, &ask.find(options).await?).await?,
        QuotaCommand::Remove { name, ask } => {
            let ask = ask.find(options).await?;
            ask.answer(ask.manager().change_quota(QuotaChange::Remove(name.clone()))).await?;
            show(&json!({ "name": name, "removed": true }), ask.json, || {
                format!("{name} is removed: its reservations are refused")
            })?;
        }
    }
    Ok(Exit::Fine)
}

async fn explain(name: &ResourceName, ask: &Asked) -> Result<ResourceStatus, Failure> {
    let found = ask.answer(ask.manager().quotas(Some(name.clone()))).await?.pop();
    found.ok_or_else(|| Failure::new(Exit::Failed, format!("the manager's answer lacks {name}")))
}

async fn free(name: ResourceName, executor: Option<ExecutorName>, ask: &Asked) -> Result<(), Failure> {
    let lingering = explain(&name, ask).await?.holders.into_iter().filter(|it| it.lingers_ms.is_some());
    let slots: u64 = lingering.filter(|it| executor.as_ref().is_none_or(|of| *of == it.name)).map(|it| it.held).sum();
    if slots > 0 {
        ask.answer(ask.manager().change_quota(QuotaChange::Free(name.clone(), executor))).await?;
    }
    show(&json!({ "name": name, "freed": slots }), ask.json, || match slots {
        0 => format!("{name}: no such slot lingers; `quota explain {name}` shows who holds it"),
        slots => format!("{name}: {slots} freed"),
    })
}

async fn set(name: ResourceName, fields: Fields, ask: &Asked) -> Result<(), Failure> {
    let manager = ask.manager();
    let stored = ask.answer(manager.quotas(None)).await?.into_iter().find(|it| it.name == name);
    let created = stored.is_none();
    if created && fields.rate.is_none() && fields.concurrency.or(fields.capacity).is_none() {
        let advice = "check `quota list`, or create it with --rate, --concurrency or --capacity";
        return Err(Failure::new(Exit::Usage, format!("there is no quota {name}; {advice}")));
    }

    let definition = fields.over(stored.map(|it| it.definition))?;
    let change = QuotaChange::Set(name.clone(), definition);
    ask.answer(manager.change_quota(change.clone())).await?;
    show(&json!({ "name": name, "definition": definition, "created": created }), ask.json, || {
        format!("{} {change}", if created { "created" } else { "changed" })
    })
}

async fn credit(name: ResourceName, amount: u64, id: CreditId, ask: &Asked) -> Result<(), Failure> {
    let change = QuotaChange::Credit(name.clone(), amount, id);
    ask.answer(ask.manager().change_quota(change)).await.map_err(|mut failure| {
        // With several managers, the error is only the last one's. An earlier one may have applied the credit.
        if matches!(failure.exit, Exit::TryAgain | Exit::NobodyAnswers) {
            failure.message += &format!("\nrepeat the command with --id {id}, so that the credit counts only once");
        }
        failure
    })?;
    show(&json!({ "name": name, "credited": amount, "id": id }), ask.json, || format!("{name}: {amount} credited"))
}
