//! `shard-manager objects import`, and the steps that `objects restore` shares with it.

use super::apply::{Applier, Target};
use super::plan::{Plan, Planner};
use super::reader::Input;
use super::report::Report;
use super::selection::SelectionArgs;
use super::{STANDARD, check, tell, temporary_failed};
use crate::cli::config::ConfigOptions;
use crate::cli::manager::objects::{NamespaceArgs, walk};
use crate::cli::{Exit, Failure, number, show};
use crate::operator::namespace::{HttpsArgs, Namespace};
use leasehold_objects_storage::unix_ms;
use leasehold_objects_storage::whole::Content;
use leasehold_persistence::objects::inspect::Period;
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// An owner gets at least this long for one object. That outlasts the move of a shard, and the commit of a large object.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct ImportArgs {
    /// A file of JSON lines, or - for standard input
    file: PathBuf,
    /// Replace the objects that exist and differ. It shows them first, and asks
    #[arg(long)]
    replace: bool,
    /// Leave out tasks and overdue timers, which would run at once
    #[arg(long)]
    without_due_work: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    apply: ApplyArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// How the changes are made.
#[derive(Debug, clap::Args)]
pub(super) struct ApplyArgs {
    /// Only show what would change
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask before objects are replaced
    #[arg(long)]
    yes: bool,
    /// Also store states that the running code cannot read, and kinds that it does not declare
    #[arg(long)]
    unchecked: bool,
    /// How many objects are stored at a time
    #[arg(long, value_name = "N", default_value = "256", value_parser = number(1_usize, 1024))]
    concurrency: usize,
    #[command(flatten)]
    https: HttpsArgs,
}

/// What an import may do.
pub(super) struct Rules {
    pub replaces: bool,
    /// When a stored object must have last changed, to be replaced.
    pub changed: Period,
    pub checks_states: bool,
    /// If it is set, tasks are left out, and so are the timers that are due by this time.
    due_by: Option<i64>,
    pub concurrency: usize,
    pub timeout: Duration,
}

impl Rules {
    pub fn takes(&self, content: &Content) -> bool {
        match (content, self.due_by) {
            (Content::Timer(timer), Some(now)) => !timer.is_task && timer.at > now,
            (Content::Entry(_), _) | (_, None) => true,
        }
    }
}

/// One run of `import` or `restore`.
pub(super) struct Job {
    pub namespace: Namespace,
    pub input: Input,
    pub replaces: bool,
    /// See [`Rules::changed`].
    pub changed: Period,
    pub takes_due_work: bool,
    pub args: ApplyArgs,
    /// What has happened before the import.
    pub report: Report,
}

pub(in crate::cli::manager) async fn run(args: ImportArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let ImportArgs { file, replace, without_due_work, selection, apply, namespace } = args;
    let selected = selection.check()?;
    let is_standard = file == Path::new(STANDARD);
    if is_standard && replace && !apply.yes && !apply.dry_run {
        return Err(Failure::new(Exit::Usage, "--replace: it cannot ask while the lines are its input; give --yes"));
    }

    let name = if is_standard { "standard input".to_owned() } else { file.display().to_string() };
    let unreadable = |error| Failure::new(Exit::Failed, format!("{name}: {error}"));
    let mut source: Box<dyn Read> =
        if is_standard { Box::new(io::stdin()) } else { Box::new(File::open(&file).map_err(unreadable)?) };
    let mut copy = tempfile::tempfile().map_err(temporary_failed)?;
    io::copy(&mut source, &mut copy).map_err(|error| {
        if error.kind() == io::ErrorKind::StorageFull { temporary_failed(error) } else { unreadable(error) }
    })?;

    let input = Input { file: copy, name: Some(name), selected };
    check::run(&input)?;
    let namespace = namespace.open(options).await?;
    Job {
        namespace,
        input,
        replaces: replace,
        changed: Period::default(),
        takes_due_work: !without_due_work,
        args: apply,
        report: Report::default(),
    }
    .run()
    .await
}

impl Job {
    /// Imports lines that have been checked.
    pub async fn run(self) -> Result<Exit, Failure> {
        let Self { namespace, input, replaces, changed, takes_due_work, args, mut report } = self;
        let json = namespace.ask.json;
        let owners = namespace.reach_owners(args.https).await?;
        let rules = Rules {
            replaces,
            changed,
            checks_states: !args.unchecked,
            due_by: if takes_due_work { None } else { Some(unix_ms(SystemTime::now())) },
            concurrency: args.concurrency,
            timeout: namespace.ask.timeout.max(MIN_TIMEOUT),
        };

        let planner =
            Planner { namespace: &namespace, owners: &owners, input: &input, rules: &rules, report: &mut report };
        let plan = planner.run().await?;
        if report.left_out > 0 {
            tell(&format!(
                "{} tasks and overdue timers are left out, because they may have run since",
                report.left_out
            ));
        }

        let total = plan.creates + plan.replaces;
        if args.dry_run {
            report.created = plan.creates;
            report.replaced = plan.replaces;
            show(&report, json, || format!("a real run would end with {}", report.counts()))?;
            return Ok(report.exit());
        }
        if replaces && total > 0 && !args.yes {
            confirm(&plan).await?;
        }

        let report = RefCell::new(report);
        let applier = Applier::new(Target { namespace: namespace.clone(), owners, rules }, &report);
        let progress = || format!("{}; {total} are to be stored", report.borrow().counts());
        let ended = walk::watch(applier.run(&input, plan), progress).await;

        let mut report = report.into_inner();
        report.complete = ended.is_ok();
        let shown = show(&report, json, || report.counts());
        if let Err(mut failure) = ended {
            failure.message += "; each object is whole, so run the command again to finish";
            return Err(failure);
        }
        if report.exit() == Exit::Fine { shown.map(|()| Exit::Fine) } else { Ok(Exit::Failed) }
    }
}

/// Asks the operator, and fails unless the answer is yes.
async fn confirm(Plan { creates, replaces, .. }: &Plan) -> Result<(), Failure> {
    tell(&format!("Objects to replace: {replaces}. To create: {creates}. Type yes to go on."));

    // Reading blocks, and meanwhile the client must go on following the routing table.
    let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await;
    match answer {
        Ok(Some(Ok(answer))) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        Ok(_) | Err(_) => Err(Failure::new(Exit::Failed, "nothing was changed; answer yes, or give --yes")),
    }
}
