//! The application. Each object writes what has taken effect on it into its log, in the same commit.

use super::tasks::{AttemptId, Begun, Plan, WORK};
use crate::{Kind, Method, MethodError, MethodResult, Methods, Page, Timer, Turn, lock};
use leasehold_objects_storage::unix_ms;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub const TIMERS: [&str; 2] = ["x", "y"];
pub const JOURNAL: &str = "journal";

pub const CELLS: Kind<Cell> = Kind::new("cell");
/// Under each key, the journals of that cell's earlier lives.
pub const ARCHIVES: Kind<Vec<Vec<Event>>> = Kind::new("archive");
/// Both return the number of the call's entry in the journal.
pub const PLAIN: Method<Cell, (CallId, Order), u64> = CELLS.method("plain");
pub const ASYNC: Method<Cell, (CallId, Order), u64> = CELLS.method("async");
/// Every message must take effect, also if its receiver was deleted meanwhile.
const RECEIVE: Method<Cell, (String, MessageId, bool)> = CELLS.method("receive").creates();
const FIRE: Method<Cell, (String, CallId)> = CELLS.method("fire");
const ARCHIVE: Method<Vec<Vec<Event>>, (Vec<Event>,)> = ARCHIVES.method("archive");

pub type CallId = usize;
/// The call that sent it, and which of its messages it is.
pub type MessageId = (CallId, u8);

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cell {
    /// How many entries its journal has.
    pub events: usize,
    /// The call that has set each of its timers.
    timers: BTreeMap<String, CallId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Order {
    Note,
    /// Only the first attempt fails, so that a later one could commit after the caller has got the error.
    FailOnce,
    Send {
        to: String,
        count: u8,
        fails_once: bool,
    },
    Set {
        name: String,
        after_ms: u64,
    },
    Start {
        name: String,
        after_ms: u64,
        plan: Plan,
    },
    Cancel {
        name: String,
    },
    /// Keeps the turn, so that others wait together.
    Linger {
        ms: u64,
    },
    Delete,
}

impl Order {
    pub const fn is_async(&self) -> bool {
        matches!(self, Self::Linger { .. } | Self::Delete)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Event {
    Called(CallId),
    Sent { to: String, message: MessageId },
    Received { from: String, message: MessageId },
    Set { name: String, by: CallId, due: i64 },
    Cancelled { name: String },
    Fired { name: String, by: CallId, due: Option<i64>, now: i64 },
    Started { name: String, by: CallId },
    Progressed { attempt: AttemptId, nth: u8 },
    Ended { attempt: AttemptId, has_failed: bool },
}

/// What the methods remember outside their objects.
#[derive(Default)]
pub struct Notes {
    have_failed: Mutex<BTreeSet<(CallId, Option<u8>)>>,
    /// Timers that began after their end. No row shows that, since their commit is refused.
    pub begun_too_late: Mutex<Vec<CallId>>,
    pub attempts: Mutex<Vec<Begun>>,
}

impl Notes {
    pub fn fail_once(&self, call: CallId, message: Option<u8>) -> MethodResult {
        if lock(&self.have_failed).insert((call, message)) { Err(MethodError::new("Planned", "once")) } else { Ok(()) }
    }
}

pub fn record(cell: &mut Turn<Cell>, event: &Event) -> MethodResult<u64> {
    cell.state.events += 1;
    Ok(cell.log(JOURNAL).append(event)?)
}

fn plain(cell: &mut Turn<Cell>, notes: &Notes, id: CallId, order: Order) -> MethodResult<u64> {
    let (number, key) = (record(cell, &Event::Called(id))?, cell.key());
    match order {
        Order::FailOnce => notes.fail_once(id, None)?,
        Order::Send { to, count, fails_once } => {
            for nth in 0..count {
                cell.send(RECEIVE, &to, (key.to_string(), (id, nth), fails_once && nth == 0))?;
                record(cell, &Event::Sent { to: to.clone(), message: (id, nth) })?;
            }
        }
        Order::Set { name, after_ms } => {
            let due = cell.now() + Duration::from_millis(after_ms);
            cell.schedule(Timer::at(due).name(&name), FIRE, &key, (name.clone(), id))?;
            cell.state.timers.insert(name.clone(), id);
            record(cell, &Event::Set { name, by: id, due: unix_ms(due) })?;
        }
        Order::Start { name, after_ms, plan } => {
            cell.start_with(Timer::after(Duration::from_millis(after_ms)).name(&name), WORK, (id, plan))?;
            record(cell, &Event::Started { name, by: id })?;
        }
        Order::Cancel { name } => {
            cell.cancel(&name)?;
            cell.state.timers.remove(&name);
            record(cell, &Event::Cancelled { name })?;
        }
        Order::Note | Order::Linger { .. } | Order::Delete => {}
    }
    Ok(number)
}

async fn waiting(cell: &mut Turn<Cell>, id: CallId, order: Order) -> MethodResult<u64> {
    let number = record(cell, &Event::Called(id))?;
    if let Order::Linger { ms } = order {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    } else {
        let journal = cell.log(JOURNAL).page(Page::first(1000)).await?;
        cell.send(ARCHIVE, &cell.key(), (journal.into_iter().map(|(_, event)| event).collect(),))?;
        cell.delete();
    }
    Ok(number)
}

fn receive(cell: &mut Turn<Cell>, notes: &Notes, from: String, message: MessageId, fails_once: bool) -> MethodResult {
    record(cell, &Event::Received { from, message })?;
    if fails_once { notes.fail_once(message.0, Some(message.1)) } else { Ok(()) }
}

fn fire(cell: &mut Turn<Cell>, notes: &Notes, name: String, by: CallId) -> MethodResult {
    if cell.state.timers.remove(&name) != Some(by) {
        lock(&notes.begun_too_late).push(by);
    }
    let (due, now) = (cell.due().map(unix_ms), unix_ms(cell.now()));
    record(cell, &Event::Fired { name, by, due, now }).map(drop)
}

fn archive(lives: &mut Turn<Vec<Vec<Event>>>, journal: Vec<Event>) -> MethodResult {
    lives.state.push(journal);
    Ok(())
}

pub fn methods(notes: &Arc<Notes>) -> Methods {
    let [first, second, third] = [(); 3].map(|()| Arc::clone(notes));
    Methods::new()
        .method(PLAIN, move |cell: &mut Turn<_>, id, order| plain(cell, &first, id, order))
        .method(RECEIVE, move |cell: &mut Turn<_>, from, message, fails| receive(cell, &second, from, message, fails))
        .method(FIRE, move |cell: &mut Turn<_>, name, by| fire(cell, &third, name, by))
        .async_method(ASYNC, waiting)
        .method(ARCHIVE, archive)
}
