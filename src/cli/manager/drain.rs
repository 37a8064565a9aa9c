//! `shard-manager drain` and `undrain`.
//!
//! A drain normally applies to an executor's name, and so outlasts a restart. With `--until-exit` it applies only to
//! the executor's current *life*: one registration, which has its own id. With `--wait`, the command polls the status
//! until others serve the shards.

use super::Asked;
use crate::cli::{Exit, Failure, show};
use leasehold_config::typed;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::status::{ClusterStatus, Detail, ExecutorStatus, NOBODY_TAKES};
use leasehold_model::{ExecutorId, ExecutorName};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::future::ready;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause between two polls of the manager's status.
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// If a drain is held up, the message says why other executors do not take the shards. It quotes at most this many of
/// them.
const QUOTED: usize = 4;
/// The variable from which a stop hook learns the name of its executor.
const OWN_NAME: &str = "LEASEHOLD__EXECUTOR__NAME";

#[derive(Debug, clap::Args)]
pub(super) struct DrainArgs {
    /// Its name. A stop hook leaves it out, which means $LEASEHOLD__EXECUTOR__NAME with --until-exit
    executor: Option<ExecutorName>,
    /// End the drain with the running process, however that ends
    #[arg(long)]
    until_exit: bool,
    /// Wait until others serve its shards, for at most this long [default: 5m]; exit code 75 after that
    #[arg(long, value_name = "DURATION", value_parser = typed::duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "5m")]
    wait: Option<Duration>,
}

pub(super) async fn start(args: DrainArgs, ask: &Asked) -> Result<Exit, Failure> {
    let until_exit = args.until_exit || args.executor.is_none();
    let name = args.executor.map_or_else(own_name, Ok)?;
    let mut drain = Drain { ask, manager: ask.manager(), name, until_exit, life: None, accepted: false };
    let what = match args.wait {
        Some(within) => drain.wait(within).await.map(|()| "is drained: it holds no shards")?,
        None => drain.request().await.map(|()| "is asked to leave")?,
    };

    // The drain has succeeded, so a failure to get the status only leaves out the warning.
    let left_alone = drain.manager.status(Detail::Brief).await.is_ok_and(|status| status.nobody_takes());
    print(&drain.name, true, what, left_alone.then_some(NOBODY_TAKES), ask)
}

pub(super) async fn end(name: &ExecutorName, ask: &Asked) -> Result<Exit, Failure> {
    set_draining(&ask.manager(), name, false, ask).await?;
    print(name, false, "stays", None, ask)
}

fn own_name() -> Result<ExecutorName, Failure> {
    let unset = || Failure::new(Exit::Usage, format!("name the executor to drain, or set {OWN_NAME}"));
    Ok(typed::variable(OWN_NAME).ok_or_else(unset)?.parse()?)
}

fn print(name: &ExecutorName, draining: bool, what: &str, warning: Option<&str>, ask: &Asked) -> Result<Exit, Failure> {
    show(&serde_json::json!({ "executor": name, "draining": draining, "warning": warning }), ask.json, || {
        let warning = warning.map(|warning| format!("\n! {warning}")).unwrap_or_default();
        format!("{name} {what}{warning}")
    })?;
    Ok(Exit::Fine)
}

async fn set_draining(manager: &Managers, name: &ExecutorName, draining: bool, ask: &Asked) -> Result<(), Failure> {
    match manager.set_draining(name.clone(), draining, None).await {
        Err(CallError::Refused(Refusal::UnknownExecutor)) => {
            Err(unknown(name, &ask.answer(manager.status(Detail::Brief)).await?.executors))
        }
        answer => ask.answer(ready(answer)).await,
    }
}

/// The failure for a `name` that no registered executor has.
fn unknown(name: &ExecutorName, registered: &[ExecutorStatus]) -> Failure {
    let names: Vec<_> = registered.iter().filter(|it| !it.superseded).map(|it| it.name.to_string()).collect();
    let there =
        if names.is_empty() { "none is registered".to_owned() } else { format!("there are {}", names.join(", ")) };
    Failure::new(Exit::Usage, format!("no executor {name}; {there}"))
}

/// A drain and how far it has come.
struct Drain<'a> {
    ask: &'a Asked,
    manager: Managers,
    name: ExecutorName,
    until_exit: bool,
    /// With `until_exit`, the life that is drained. It is looked up once, so no repeated or late request hits its successor.
    life: Option<ExecutorId>,
    /// Whether a manager has accepted the request.
    accepted: bool,
}

impl Drain<'_> {
    async fn request(&mut self) -> Result<(), Failure> {
        if !self.until_exit {
            return set_draining(&self.manager, &self.name, true, self.ask).await;
        }

        let life = match self.life {
            Some(life) => life,
            None => {
                let all = self.ask.answer(self.manager.status(Detail::Brief)).await?.executors;
                let found = all.iter().find(|it| it.name == self.name && !it.superseded);
                *self.life.insert(found.ok_or_else(|| unknown(&self.name, &all))?.id)
            }
        };

        match self.manager.drain_life(life, None).await {
            // The executor has left meanwhile.
            Err(CallError::Refused(Refusal::UnknownExecutor)) => Ok(()),
            answer => self.ask.answer(ready(answer)).await,
        }
    }

    /// Requests the drain, and waits until the executor holds no shard and the cluster's shards are served. It does not
    /// wait for shards that are parked, or that fail to load everywhere. It keeps trying while no manager answers. The
    /// exit code is 75 when `within` has passed, and 1 if waiting cannot help.
    async fn wait(&mut self, within: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        // The first attempt is not cut short, so even the shortest wait starts the drain.
        let mut obstacle = self.poll().await?;
        if !self.accepted {
            tracing::warn!(error = obstacle, "the drain is not confirmed yet; trying again");
        }

        while let Some(last) = obstacle {
            let again = async {
                sleep(POLL_PAUSE).await;
                self.poll().await
            };
            let polled = timeout(within.saturating_sub(began.elapsed()), again).await;
            obstacle = polled.map_err(|_| self.timed_out(within, &last))??;
        }
        Ok(())
    }

    /// Requests the drain unless it is accepted already. Returns what the drain still waits for, or `None` if it is
    /// complete. If no manager answers, that error's text is returned as the thing waited for.
    async fn poll(&mut self) -> Result<Option<String>, Failure> {
        let remaining = async {
            if !self.accepted {
                self.request().await?;
                self.accepted = true;
            }
            self.remaining(&self.manager.status(Detail::Brief).await?)
        };
        match remaining.await {
            Err(Failure { exit: Exit::NobodyAnswers | Exit::TryAgain, message }) => Ok(Some(message)),
            other => other,
        }
    }

    /// What the drain still waits for, or `None` if it is complete.
    fn remaining(&self, status: &ClusterStatus) -> Result<Option<String>, Failure> {
        let name = &self.name;
        let lives = || status.executors.iter().filter(|it| it.name == *name && self.life.is_none_or(|id| id == it.id));
        if lives().any(|life| !life.draining && !life.superseded) {
            return Err(Failure::new(Exit::Failed, format!("{name} is not draining any more; drain it again")));
        }

        let awaited = (status.totals.unassigned + status.loading()).saturating_sub(status.set_aside);
        let held: u32 = lives().map(|life| life.owned + life.releasing).sum();
        let unassigned = status.totals.unassigned;
        if held == 0 && awaited == 0 {
            return Ok(None);
        }
        if held == 0 && unassigned == 0 {
            return Ok(Some(format!("{awaited} shards are still loading")));
        }
        if status.nobody_takes() {
            return Err(Failure::new(Exit::Failed, format!("{name} cannot hand off: {NOBODY_TAKES}")));
        }
        if held == 0 {
            return Ok(Some(format!("{unassigned} shards have no owner yet")));
        }

        let others = status.executors.iter().filter(|it| it.name != *name);
        let objections = others.filter_map(|it| Some(format!("; {} {}", it.name, it.objection.as_ref()?)));
        Ok(Some(format!("it holds {held} shards{}", String::from_iter(objections.take(QUOTED)))))
    }

    fn timed_out(&self, within: Duration, obstacle: &str) -> Failure {
        let name = &self.name;
        let within = humantime::format_duration(within);
        let next = if self.accepted {
            "the drain goes on, run this again to wait"
        } else {
            "no manager confirmed the drain, run this again"
        };
        Failure::new(Exit::TryAgain, format!("{name} is not drained after {within}: {obstacle}; {next}"))
    }
}
