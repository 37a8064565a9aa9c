//! The first step of an import: finds every fault that shows in the lines alone.

use super::duplicates::{Duplicate, Duplicates};
use super::reader::{Input, Reader};
use super::selection::nothing_selected;
use super::{Progress, name, temporary_failed};
use crate::cli::{Exit, Failure};
use crate::operator::text::quoted;
use leasehold_objects_storage::Error;
use leasehold_objects_storage::entries::Logs;
use leasehold_objects_storage::whole::{self, Content, Head, MAX_TIMER_BYTES, MAX_TIMERS};

/// What one object has so far, of all that has a limit for each object.
#[derive(Default)]
struct Totals {
    logs: Logs,
    timers: usize,
    timer_bytes: usize,
}

impl Totals {
    fn add(&mut self, head: &Head, content: &Content) -> Result<(), Error> {
        match content {
            Content::Entry(entry) => {
                whole::check_entry(entry)?;
                if entry.collection().is_log && self.logs.insert(entry.name.clone(), 0).is_none() {
                    whole::check_logs(&self.logs)?;
                }
            }
            Content::Timer(timer) => {
                whole::check_timer(&head.id, timer)?;
                self.timers += 1;
                self.timer_bytes += timer.args.len();
                if self.timers > MAX_TIMERS || self.timer_bytes > MAX_TIMER_BYTES {
                    return Err(Error::InvalidField(format!(
                        "an object may have {MAX_TIMERS} timers and tasks, with {} MiB of arguments",
                        MAX_TIMER_BYTES >> 20
                    )));
                }
            }
        }
        Ok(())
    }
}

pub(super) fn run(input: &Input) -> Result<(), Failure> {
    let mut reader = input.read()?;
    let mut duplicates = Duplicates::new().map_err(temporary_failed)?;
    let mut progress = Progress::new("lines checked");

    let mut missing = input.selected.keys.clone();
    while let Some(head) = reader.head()? {
        missing.remove(&*head.id.key);
        let bad_line = |reader: &Reader, why| reader.bad_line(format!("{}: {why}", name(&head.id)));
        whole::check_head(&head).map_err(|why| bad_line(&reader, why))?;
        duplicates.note(&head.id, reader.line).map_err(temporary_failed)?;
        progress.advance();

        let mut totals = Totals { logs: head.logs.clone(), ..Totals::default() };
        while let Some(content) = reader.content()? {
            totals.add(&head, &content).map_err(|why| bad_line(&reader, why))?;
            if let Content::Entry(entry) = &content {
                duplicates.note((&head.id, &entry.name, &entry.place), reader.line).map_err(temporary_failed)?;
            }
            progress.advance();
        }
    }

    if let Some(key) = missing.first() {
        return Err(Failure::new(Exit::Failed, format!("--key: no line has {}; nothing was changed", quoted(key))));
    }
    if progress.count == 0 {
        return Err(nothing_selected());
    }
    match duplicates.earliest().map_err(temporary_failed)? {
        Some(Duplicate { first, second }) => {
            Err(input.bad_line(second, format!("line {first} has the same object or entry already")))
        }
        None => Ok(()),
    }
}
