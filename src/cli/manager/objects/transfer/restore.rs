//! `shard-manager objects restore`: exports objects from a copy of the database, and imports them in the place of the
//! present ones.
//!
//! It reads nothing of the copy but its objects, so it never learns of the processes that the copy lists (X8).

use super::export::{Export, Source};
use super::import::{ApplyArgs, Job};
use super::reader::Input;
use super::report::Report;
use super::selection::{Selected, SelectionArgs};
use super::{check, temporary_failed};
use crate::cli::config::ConfigOptions;
use crate::cli::manager::objects::NamespaceArgs;
use crate::cli::{Exit, Failure};
use crate::operator::namespace::unread;
use crate::operator::text::quoted;
use leasehold_persistence::objects::inspect::Inspector;
use std::io::{BufWriter, Write};

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct RestoreArgs {
    /// The copy of the database, which may be read-only: postgres://… or sqlite:FILE
    #[arg(long, value_name = "URL")]
    from: String,
    /// The namespace in the copy [default: the same]
    #[arg(long, value_name = "NAME")]
    from_namespace: Option<String>,
    /// Also restore tasks and overdue timers. They run at once, and may have run before
    #[arg(long)]
    with_due_work: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    apply: ApplyArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub(in crate::cli::manager) async fn run(args: RestoreArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let RestoreArgs { from, from_namespace, with_due_work, selection, apply, namespace } = args;
    let selected = selection.check()?;
    let namespace = namespace.open(options).await?;
    let present = Source { inspector: &namespace.inspector, namespace: &namespace.name };

    let of_copy = |error| unread(error).about("--from");
    let inspector = Inspector::open_copy(&from, namespace.ask.timeout).await.map_err(of_copy)?;
    let copy = Source { inspector: &inspector, namespace: from_namespace.as_deref().unwrap_or(&namespace.name) };
    if inspector.shard_count(copy.namespace).await.map_err(of_copy)?.is_none() {
        let why =
            format!("--from: it has no namespace {}; check the URL, or give --from-namespace", quoted(copy.namespace));
        return Err(Failure::new(Exit::BadConfiguration, why));
    }

    let mut lines = BufWriter::new(tempfile::tempfile().map_err(temporary_failed)?);
    let mut report = Report::default();
    let export = Export {
        source: copy,
        // The times of changes are those of the present objects. The copy is from before the damage.
        index: if selected.changed.is_open() { copy } else { present },
        selected: &selected,
        write: &mut |line| lines.write_all(line.as_bytes()).map_err(temporary_failed),
        on_missing: &mut |id| report.skip(&id, "the copy does not have it"),
    };
    export.run().await?;

    let file = lines.into_inner().map_err(|error| temporary_failed(error.into_error()))?;
    let input = Input { file, name: None, selected: Selected::default() };
    check::run(&input)?;
    Job {
        namespace,
        input,
        replaces: true,
        changed: selected.changed,
        takes_due_work: with_due_work,
        args: apply,
        report,
    }
    .run()
    .await
}
