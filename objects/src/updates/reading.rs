//! Reads a document's log: in a turn, or from anywhere while its owner goes on writing.

use super::format::Entry;
use super::replay::Replay;
use crate::{Error, Log, Page};

const PAGE: Page<u64> = Page::LARGEST;
pub(crate) const MAX_ATTEMPTS: u32 = 10;

pub(crate) async fn read_in_turn(log: &Log<'_, Entry>) -> Result<Replay, Error> {
    let mut replay = Replay::default();
    read_up_to(log.last(), &mut replay, |page| log.page(page)).await?;
    Ok(replay)
}

/// The updates of a whole document. It reads again if a snapshot or a delete has removed entries under it.
pub(crate) async fn read_from_anywhere<F>(read: impl Fn(Page<u64>) -> F) -> Result<Vec<Vec<u8>>, Error>
where
    F: Future<Output = Result<Vec<(u64, Entry)>, Error>>,
{
    for _ in 0..MAX_ATTEMPTS {
        let mut replay = Replay::default();
        replay.add(read(PAGE).await?)?;
        if replay.base.is_none() {
            return Ok(Vec::new());
        }

        // The goal is taken after the first page. So it includes any snapshot that has replaced entries before that page.
        let goal = read(Page::last(1)).await?.first().map_or(0, |(number, _)| *number);
        read_up_to(goal, &mut replay, &read).await?;

        if let Some((number, base)) = replay.base
            && read(Page::first(1).after(number - 1)).await? == [(number, base)]
        {
            return Ok(replay.updates);
        }
    }
    Err(Error::Overloaded(format!("snapshots have overtaken {MAX_ATTEMPTS} reads of the updates in a row; try again")))
}

/// Adds pages to `replay`, until it has the entry `goal` or the log ends.
async fn read_up_to<F>(goal: u64, replay: &mut Replay, read: impl Fn(Page<u64>) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<Vec<(u64, Entry)>, Error>>,
{
    while replay.last < goal {
        let page = read(PAGE.after(replay.last)).await?;
        if page.is_empty() {
            break;
        }
        replay.add(page)?;
    }
    Ok(())
}
