//! `shard-manager objects export`. It reads only the database.

use super::selection::{Selected, SelectionArgs, nothing_selected};
use super::{Progress, STANDARD, lines, name, tell};
use crate::cli::config::ConfigOptions;
use crate::cli::manager::objects::NamespaceArgs;
use crate::cli::manager::objects::walk::PAGE;
use crate::cli::{Exit, Failure, Signals, show};
use crate::operator::namespace::unread;
use crate::operator::text::count;
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::whole::{Content, Piece};
use leasehold_persistence::objects::inspect::{Inspector, Selection};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

/// No service has nearly as many kinds.
const MAX_KINDS: u32 = 100_000;

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct ExportArgs {
    /// A new file, or - for standard output
    file: PathBuf,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// A namespace in some database.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub inspector: &'a Inspector,
    pub namespace: &'a str,
}

#[derive(Default, Serialize)]
pub(super) struct Counts {
    objects: u64,
    entries: u64,
    timers: u64,
    tasks: u64,
    /// The keys that were named, and have no object.
    skipped: u64,
    /// The messages that wait in the namespace. An export has none.
    waiting_messages: u64,
}

/// Writes the selected objects as lines.
pub(super) struct Export<'a> {
    /// Where the objects are read.
    pub source: Source<'a>,
    /// Where their keys are selected.
    pub index: Source<'a>,
    pub selected: &'a Selected,
    pub write: &'a mut dyn FnMut(&str) -> Result<(), Failure>,
    /// Is called with each selected object that `source` lacks.
    pub on_missing: &'a mut dyn FnMut(ObjectId),
}

impl Export<'_> {
    pub async fn run(mut self) -> Result<Counts, Failure> {
        let Source { inspector, namespace } = self.index;
        let kinds = match &self.selected.kind {
            Some(kind) => vec![kind.clone()],
            None => {
                let all = Selection { limit: MAX_KINDS, ..Selection::default() };
                inspector.kinds(namespace, all).await.map_err(unread)?.into_iter().map(|it| it.kind).collect()
            }
        };

        let mut counts = Counts::default();
        let mut progress = Progress::new("lines read from the database");
        for kind in &kinds {
            let mut after = String::new();
            loop {
                let page = self.page(kind, &after).await?;
                self.write_page(kind, &page, &mut counts, &mut progress).await?;
                let Some(last) = page.into_iter().nth(PAGE as usize - 1) else { break };
                after = last;
            }
        }
        Ok(counts)
    }

    /// The next selected keys. A page that is not full is the last.
    async fn page(&self, kind: &str, after: &str) -> Result<Vec<String>, Failure> {
        let Selected { keys, prefix, changed, .. } = self.selected;
        let Source { inspector, namespace } = self.index;
        if keys.is_empty() {
            let selection = Selection { prefix, after, changed: *changed, limit: PAGE };
            return inspector.bare_keys(namespace, kind, selection).await.map_err(unread);
        }

        Ok(keys.iter().filter(|key| key.as_str() > after).take(PAGE as usize).cloned().collect())
    }

    async fn write_page(
        &mut self,
        kind: &str,
        keys: &[String],
        counts: &mut Counts,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let mut missing = BTreeSet::from_iter(keys.iter().map(String::as_str));
        let mut id = ObjectId { kind: kind.into(), key: "".into() };
        let write = |piece: Piece| {
            match &piece {
                Piece::Head(head) => {
                    id = head.id.clone();
                    missing.remove(&*id.key);
                    counts.objects += 1;
                }
                Piece::Content(Content::Entry(_)) => counts.entries += 1,
                Piece::Content(Content::Timer(timer)) if timer.is_task => counts.tasks += 1,
                Piece::Content(Content::Timer(_)) => counts.timers += 1,
            }
            progress.advance();
            (self.write)(&lines::write(&id, &piece))
        };
        let Source { inspector, namespace } = self.source;
        inspector.read_whole(namespace, kind, keys, write).await.map_err(unread)??;

        for key in missing {
            (self.on_missing)(ObjectId { kind: kind.into(), key: key.into() });
        }
        Ok(())
    }
}

pub(in crate::cli::manager) async fn run(args: ExportArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let ExportArgs { file, selection, namespace } = args;
    let selected = selection.check()?;
    let namespace = namespace.open(options).await?;
    let source = Source { inspector: &namespace.inspector, namespace: &namespace.name };
    let unwritten = |error: io::Error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Failure::reader_gone();
        }
        Failure::new(Exit::Failed, format!("{}: {error}", file.display()))
    };

    let is_standard = file == Path::new(STANDARD);
    let counts = if is_standard {
        write_all(source, &selected, io::stdout(), unwritten).await?
    } else {
        if file.symlink_metadata().is_ok() {
            return Err(Failure::new(Exit::Usage, format!("{}: it exists; name a new file", file.display())));
        }
        // The file gets its name only once it is complete. Only its owner can read it.
        let absolute = std::path::absolute(&file).map_err(unwritten)?;
        let folder = absolute.parent().unwrap_or(&absolute);
        let partial =
            tempfile::Builder::new().prefix("export-").suffix(".partial").tempfile_in(folder).map_err(unwritten)?;
        let mut signals = Signals::listen()?;
        let counts = tokio::select! {
            counts = write_all(source, &selected, partial.as_file(), unwritten) => counts?,
            signal = signals.recv() => return Err(Failure::new(Exit::TryAgain, format!("stopped by {signal}"))),
        };
        partial.as_file().sync_all().map_err(unwritten)?;
        partial.persist_noclobber(&file).map_err(|it| unwritten(it.error))?;
        counts
    };

    let Counts { objects, entries, timers, tasks, skipped, waiting_messages } = counts;
    if waiting_messages > 0 {
        tell(&format!("{} messages wait in this namespace, and an export has none", count(waiting_messages)));
    }
    let text =
        format!("{objects} exported, with {entries} entries, {timers} timers and {tasks} tasks; {skipped} skipped");
    if is_standard {
        tell(&text);
    } else {
        show(&counts, namespace.ask.json, || text)?;
    }
    Ok(if skipped == 0 { Exit::Fine } else { Exit::Failed })
}

async fn write_all(
    source: Source<'_>,
    selected: &Selected,
    output: impl Write,
    unwritten: impl Fn(io::Error) -> Failure,
) -> Result<Counts, Failure> {
    let mut output = BufWriter::new(output);
    let mut write = |line: &str| output.write_all(line.as_bytes()).map_err(&unwritten);
    let mut skipped = 0;
    // An object that nobody has named was only deleted during the export.
    let mut on_missing = |id: ObjectId| {
        if selected.keys.contains(&*id.key) {
            tell(&format!("skipped {}: it is not stored", name(&id)));
            skipped += 1;
        }
    };

    let counts =
        Export { source, index: source, selected, write: &mut write, on_missing: &mut on_missing }.run().await?;
    if counts.objects == 0 {
        return Err(nothing_selected());
    }
    output.flush().map_err(unwritten)?;
    let waiting_messages = source.inspector.waiting_messages(source.namespace).await.map_err(unread)?;
    Ok(Counts { skipped, waiting_messages, ..counts })
}
