//! Compares the rows with what the callers were told. Of the faults, it knows only which processes have ended.

use super::cell::{CallId, Event, MessageId};
use super::tasks::{AttemptId, Begun, TRIES};
use crate::tests::cluster::ProcessId;
use crate::{Error, OutputEvent, TaskEnd};
use leasehold_persistence::objects::inbox::Received;
use leasehold_persistence::objects::messages::Waiting;
use std::collections::BTreeMap;

type Output = Vec<OutputEvent<(AttemptId, u8)>>;

pub struct History {
    /// The journal of each life of one object, the present one last.
    pub lives: Vec<Vec<Event>>,
    /// How many events the present state has counted.
    pub counted: usize,
    /// Of each task that has ended in the present life, with its last attempt.
    pub outputs: Vec<(Begun, Output)>,
}

pub struct Record {
    /// By id, the key of each call and what its caller has got.
    pub calls: Vec<(&'static str, Result<u64, Error>)>,
    pub histories: Vec<(&'static str, History)>,
    /// The messages, timers and tasks that are still stored.
    pub left: Vec<Waiting>,
    pub inboxes: Vec<Received>,
    pub begun_too_late: Vec<CallId>,
    /// In the order in which they began.
    pub attempts: Vec<Begun>,
    pub ended_processes: Vec<ProcessId>,
}

/// Each begins with its rule.
pub fn broken_rules(record: &Record) -> Vec<String> {
    let mut broken = [calls(record), messages(record), attempts(record)].concat();
    for (key, History { lives, counted, outputs }) in &record.histories {
        broken.extend(outputs.iter().filter(|it| !is_whole(it)).map(|it| format!("J13: this output is wrong: {it:?}")));
        let stored = lives.last().map_or(0, Vec::len);
        broken.extend(
            (stored != *counted).then(|| format!("M5: {key} has counted {counted} events, and stored {stored}")),
        );
        for (life, journal) in lives.iter().enumerate() {
            broken.extend(tasks(journal, life + 1 == lives.len()));
            broken
                .extend(timers(journal, life + 1 == lives.len()).into_iter().map(|what| format!("M10: {key}: {what}")));
        }
    }
    broken.extend(record.begun_too_late.iter().map(|by| format!("M10: the timer of call {by} began after its end")));
    broken.extend(record.inboxes.iter().map(|it| format!("D3: this is never forgotten: {it:?}")));
    broken.extend(record.left.iter().map(|it| {
        format!(
            "{}: this is left: {it:?}",
            if it.is_task() {
                "J1"
            } else if it.is_timer {
                "M10"
            } else {
                "M8"
            }
        )
    }));
    broken
}

fn is_whole((last, output): &(Begun, Output)) -> bool {
    let Some((OutputEvent::End(end), items)) = output.split_last() else { return false };
    let emitted = (0..last.emitted).map(|nth| OutputEvent::Item { value: (last.attempt, nth) });
    emitted.eq(items.iter().cloned())
        && matches!((end, last.has_failed), (TaskEnd::Succeeded, false) | (TaskEnd::Failed(_), true))
}

/// Each event with its object, and its number in that object's life.
fn events(record: &Record) -> impl Iterator<Item = (&'static str, u64, &Event)> {
    let journals = record.histories.iter().flat_map(|(key, history)| history.lives.iter().map(|it| (*key, it)));
    journals.flat_map(|(key, journal)| journal.iter().zip(1..).map(move |(event, number)| (key, number, event)))
}

fn calls(record: &Record) -> Vec<String> {
    let mut effects = BTreeMap::<CallId, Vec<_>>::new();
    for (key, number, event) in events(record) {
        if let Event::Called(id) = event {
            effects.entry(*id).or_default().push((key, number));
        }
    }
    let judged = record.calls.iter().enumerate().filter_map(|(id, (key, told))| {
        match (told, effects.get(&id).map_or(&[][..], Vec::as_slice)) {
            (_, several @ [_, _, ..]) => Some(format!("M2: call {id} took effect more than once: {several:?}")),
            (Ok(number), stored) if stored != [(*key, *number)] => {
                Some(format!("M5: call {id} was told of entry {number} of {key}, and the rows have {stored:?}"))
            }
            (Ok(_) | Err(Error::OutcomeUnknown(_)), _) | (Err(_), []) => None,
            (Err(error), [_]) => Some(format!("M2: call {id} took effect, and its caller was told: {error}")),
        }
    });
    judged.collect()
}

fn messages(record: &Record) -> Vec<String> {
    let mut pairs = BTreeMap::<(&str, &str), [Vec<MessageId>; 2]>::new();
    for (key, _, event) in events(record) {
        if let Event::Sent { to, message } = event {
            pairs.entry((key, to)).or_default()[0].push(*message);
        } else if let Event::Received { from, message } = event {
            pairs.entry((from, key)).or_default()[1].push(*message);
        }
    }
    let differing = pairs.into_iter().filter(|(_, [sent, received])| sent != received);
    differing.map(|((from, to), [sent, got])| format!("M8: {from} has sent {to} {sent:?}, which got {got:?}")).collect()
}

/// Only a life that has ended may leave timers that never fire.
fn timers(journal: &[Event], is_alive: bool) -> Vec<String> {
    let (mut set, mut broken) = (BTreeMap::new(), Vec::new());
    for event in journal {
        match event {
            Event::Set { name, by, due } => _ = set.insert(name, (*by, Some(*due))),
            Event::Cancelled { name } => _ = set.remove(name),
            Event::Fired { name, by, due, now } => {
                let expected = set.remove(name);
                if expected != Some((*by, *due)) || Some(*now) < *due {
                    broken.push(format!("{event:?}, and the timer was {expected:?}"));
                }
            }
            Event::Called(_) | Event::Sent { .. } | Event::Received { .. } => {}
            Event::Started { .. } | Event::Progressed { .. } | Event::Ended { .. } => {}
        }
    }
    broken.extend((is_alive && !set.is_empty()).then(|| format!("these never fired: {set:?}")));
    broken
}

/// A task that a new one has replaced may still end, since its result may have been stored before.
fn tasks(journal: &[Event], is_alive: bool) -> Vec<String> {
    let (mut current, mut may_end, mut last_calls, mut broken) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new(), Vec::new());
    for event in journal {
        match event {
            Event::Started { name, by } => {
                current.insert(name, *by);
                may_end.insert(*by, name);
            }
            Event::Cancelled { name } => {
                current.remove(name);
                may_end.retain(|_, own| *own != name);
            }
            Event::Progressed { attempt: (by, count), nth } => {
                let last = last_calls.insert(by, (count, nth));
                if !current.values().any(|it| it == by) || last >= Some((count, nth)) {
                    broken.push(format!("J2: {event:?} after {last:?}, and the tasks were {current:?}"));
                }
            }
            Event::Ended { attempt: (by, _), .. } => {
                current.retain(|_, it| it != by);
                broken
                    .extend(may_end.remove(by).is_none().then(|| format!("J3: {event:?} after its end or its cancel")));
            }
            Event::Called(_)
            | Event::Sent { .. }
            | Event::Received { .. }
            | Event::Set { .. }
            | Event::Fired { .. } => {}
        }
    }
    broken.extend((is_alive && !current.is_empty()).then(|| format!("J1: these tasks never ended: {current:?}")));
    broken
}

fn attempts(record: &Record) -> Vec<String> {
    let (mut tasks, mut broken) = (BTreeMap::<CallId, Vec<&Begun>>::new(), Vec::new());
    record.attempts.iter().for_each(|begun| tasks.entry(begun.attempt.0).or_default().push(begun));
    for (by, all) in &tasks {
        if !events(record).any(|(.., event)| matches!(event, Event::Started { by: started, .. } if started == by)) {
            broken.push(format!("J1: no commit has started {all:?}"));
        }
        if !all.is_sorted_by(|earlier, later| earlier.attempt < later.attempt) {
            broken.push(format!("J2: an attempt was not recorded: {all:?}"));
        }
        if !all.iter().rev().skip(1).all(|it| it.has_failed || record.ended_processes.contains(&it.process)) {
            broken.push(format!("J4: an attempt was replaced while its process lived: {all:?}"));
        }
    }
    for (.., event) in events(record) {
        let Event::Ended { attempt, has_failed } = event else { continue };
        let all = &tasks[&attempt.0];
        let has_tries_left = all.iter().filter(|it| it.has_failed).count() < TRIES as usize;
        if all.iter().any(|it| it.attempt > *attempt) || (*has_failed && has_tries_left) {
            broken.push(format!("J3: {event:?}, and its attempts were {all:?}"));
        }
    }
    broken
}
