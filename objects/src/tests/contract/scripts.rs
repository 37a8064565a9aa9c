//! Plays the actions of a script, in a turn or in an attempt.

use super::kind::{BOXES, Notes, RUN, WITH_OUTPUT};
use super::tables;
use crate::{Client, Effects, Error, Objects, Page, Store, Task, Timer, Turn, lock};
use leasehold_objects_storage::{system_time, unix_ms};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// What the scripts of one scenario share.
pub struct Scripts {
    pub client: Client,
    pub boxes: Objects<Notes>,
    pub marks: watch::Sender<Vec<Value>>,
    pub flags: watch::Sender<BTreeSet<String>>,
    pub attempts: Mutex<Vec<Task<Notes>>>,
    /// An error or a panic would not do for these, since a scenario may expect one.
    pub unknown_actions: Mutex<Vec<Value>>,
    /// The ids of the tasks that were started with an output.
    pub outputs: Mutex<Vec<String>>,
    ids: Mutex<Vec<String>>,
    start_ms: i64,
}

/// Tells that a future was dropped before its end.
struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> OnDrop<F> {
    const fn new(tell: F) -> Self {
        Self(Some(tell))
    }

    fn dismiss(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        if let Some(tell) = self.0.take() {
            tell();
        }
    }
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

pub fn millis(value: &Value) -> Duration {
    Duration::from_millis(number(value))
}

/// The name of a method or a task, which a definition keeps for good.
pub fn name(value: &Value) -> &'static str {
    text(value).to_owned().leak()
}

pub fn limit(range: &Value) -> u32 {
    range.get("limit").map_or(100, number).try_into().unwrap()
}

pub fn page<'a, P>(range: &'a Value, position: fn(&'a Value) -> Option<P>) -> Page<P> {
    let page = if range["reverse"] == true { Page::last(limit(range)) } else { Page::first(limit(range)) };
    page.after(position(&range["after"])).before(position(&range["before"]))
}

/// `count` copies of `pattern`, in which each `#` becomes 1, 2 and so on.
pub fn numbered(pattern: &Value, count: &Value) -> Vec<Value> {
    let pattern = pattern.to_string();
    (1..=number(count)).map(|nth| pattern.replace('#', &nth.to_string()).parse().unwrap()).collect()
}

/// `log` or `map`, and its name.
pub fn collection(of: &Value) -> (&str, &str) {
    of.as_str().and_then(|it| it.split_once(':')).unwrap_or_default()
}

impl Scripts {
    pub fn new(store: &Store) -> Self {
        let (boxes, (marks, flags, attempts, unknown_actions, ids)) = (store.kind(BOXES).unwrap(), Default::default());
        Self {
            client: store.client(),
            start_ms: unix_ms(boxes.now()),
            boxes,
            marks,
            flags,
            attempts,
            unknown_actions,
            outputs: Mutex::default(),
            ids,
        }
    }

    pub fn now(&self) -> Value {
        self.since_start(Some(self.boxes.now()))
    }

    pub fn number_of(&self, id: &str) -> usize {
        let mut ids = lock(&self.ids);
        1 + ids.iter().position(|it| it == id).unwrap_or_else(|| {
            ids.push(id.to_owned());
            ids.len() - 1
        })
    }

    pub fn play(&self, turn: &mut Turn<Notes>, script: &Value) -> Result<Vec<Value>, Error> {
        let mut given = Vec::new();
        let (state, turn) = turn.split();
        list(script).iter().try_for_each(|action| self.act(state, turn, script, action, &mut given))?;
        Ok(given)
    }

    pub async fn play_block(&self, key: &str, script: &Value) -> Result<Vec<Value>, Error> {
        self.boxes.open(key, async move |turn| self.play_async(turn, script).await).await
    }

    pub async fn play_once(&self, key: &str, idempotency_key: &str, script: &Value) -> Result<Vec<Value>, Error> {
        self.boxes.once(key, idempotency_key, async move |turn| self.play_async(turn, script).await).await
    }

    pub async fn play_async(&self, turn: &mut Turn<Notes>, script: &Value) -> Result<Vec<Value>, Error> {
        let (state, turn) = turn.split();
        self.play_on(state, turn, script).await
    }

    /// Plays a script that may wait, on the two halves of a turn.
    pub async fn play_on(
        &self,
        state: &mut Notes,
        turn: &mut Effects<Notes>,
        script: &Value,
    ) -> Result<Vec<Value>, Error> {
        let mut given = Vec::new();
        for action in list(script) {
            match text(&action[0]) {
                "wait" => self.wait(&action[1]).await,
                "call" => self.call(action).await?,
                "get" | "page" | "trim" => given.push(read_entries(turn, action).await?),
                _ => self.act(state, turn, script, action, &mut given)?,
            }
        }
        Ok(given)
    }

    pub async fn play_attempt(&self, task: &Task<Notes>, script: &Value) -> Result<Value, Error> {
        lock(&self.attempts).push(task.clone());
        for action in list(script) {
            let action = match text(&action[0]) {
                "in_attempt" if action[1] == task.attempt() => &action[2],
                "in_attempt" => continue,
                _ => action,
            };
            match text(&action[0]) {
                "mark" => self.mark(self.in_attempt(task, &action[1])),
                "call" => self.call(action).await?,
                "own_call" => task.call(RUN, (action[1].clone(),)).await?.into_iter().for_each(|it| self.mark(it)),
                "emit" => task.emit(self.in_attempt(task, &action[1])).await?,
                "emit_many" => {
                    for item in 1..=number(&action[1]) {
                        task.emit(item).await?;
                    }
                }
                "return" => return Ok(action[1].clone()),
                "wait" => {
                    let stopped = OnDrop::new(|| self.mark(json!("stopped")));
                    self.wait(&action[1]).await;
                    stopped.dismiss();
                }
                _ => self.fail(action)?,
            }
        }
        Ok(json!([]))
    }

    /// Plays an action that does not wait.
    pub fn act(
        &self,
        state: &mut Notes,
        turn: &mut Effects<Notes>,
        script: &Value,
        action: &Value,
        given: &mut Vec<Value>,
    ) -> Result<(), Error> {
        let [first, second, third] = [1, 2, 3].map(|index| self.in_turn(state, turn, &action[index]));
        match (text(&action[0]), collection(&action[1])) {
            ("mark", _) => self.mark(first),
            ("note", _) => state.push(first),
            ("clear", _) => state.clear(),
            ("give", _) => given.push(first),
            ("publish", _) => turn.publish(&first)?,
            // This is what `Turn::delete` and the attribute `object` do.
            ("delete", _) => turn.delete_with_state(state),
            ("erase", _) => turn.erase_with_state(state),
            ("cancel", _) => turn.cancel(text(&first))?,
            ("alarm", _) => turn.set_alarm((!first.is_null()).then(|| turn.now() + millis(&first))),
            ("send", _) => {
                let method = third.get("method").map_or(RUN, |it| BOXES.method(name(it)));
                match self.timer(&third) {
                    Some(timer) => turn.schedule(timer, method, text(&first), (second,))?,
                    None => turn.send(method, text(&first), (second,))?,
                }
            }
            ("again", _) => {
                turn.schedule(Timer::at(turn.due().unwrap() + millis(&first)), RUN, &turn.key(), (script.clone(),))?
            }
            ("start", _) => {
                let with_output = WITH_OUTPUT.into_iter().find(|it| first == it.name());
                let task = with_output.unwrap_or(BOXES.task(name(&first)));
                let id = turn.start_with_id(self.timer(&third).unwrap_or(Timer::now()), task, (second,))?;
                lock(&self.outputs).extend(with_output.map(|_| id));
            }
            ("append", ("log", log)) => given.push(json!(turn.log(log).append(&second)?)),
            ("put", ("log", log)) => turn.log(log).put(number(&second), &third)?,
            ("put", ("map", map)) => turn.map(map).put(text(&second), &third)?,
            ("remove", ("log", log)) => turn.log::<Value>(log).delete(number(&second))?,
            ("remove", ("map", map)) => turn.map::<Value>(map).delete(text(&second))?,
            ("insert", _) => tables::insert(turn, text(&action[1]), &action[2])?,
            ("repeat", _) => {
                for action in numbered(&second, &first) {
                    self.act(state, turn, script, &action, given)?;
                }
            }
            _ => self.fail(action)?,
        }
        Ok(())
    }

    pub fn fail(&self, action: &Value) -> Result<(), Error> {
        let word = || text(&action[1]).to_owned();
        match text(&action[0]) {
            "fail" if self.flags.borrow().contains(&word()) => {}
            "fail" => return Err(Error::MethodError { name: "Broken".into(), message: word() }),
            "throw" => return Err(Error::MethodError { name: "Broken".into(), message: "thrown".into() }),
            "raise" => return Err(library_error(text(&action[1]))),
            "panic" => panic!("as the script says"),
            "reject" => {
                return Err(Error::Rejected { code: word(), message: action.get(2).map_or("refused", text).into() });
            }
            _ => lock(&self.unknown_actions).push(action.clone()),
        }
        Ok(())
    }

    pub fn mark(&self, value: Value) {
        self.marks.send_modify(|marks| marks.push(value));
    }

    pub async fn wait(&self, flag: &Value) {
        self.flags.subscribe().wait_for(|flags| flags.contains(text(flag))).await.unwrap();
    }

    pub async fn call(&self, action: &Value) -> Result<(), Error> {
        self.client.call(RUN, text(&action[1]), (action[2].clone(),)).await.map(drop)
    }

    fn timer(&self, when: &Value) -> Option<Timer> {
        let at = when["at"].as_i64().map(|ms| Timer::at(system_time(self.start_ms + ms)));
        let timer = at.or(when.get("after").map(millis).map(Timer::after));
        match when.get("name") {
            Some(name) => Some(timer.unwrap_or(Timer::now()).name(text(&self.anywhere("", name)))),
            None => timer,
        }
    }

    fn since_start(&self, time: Option<SystemTime>) -> Value {
        json!(time.map(|it| unix_ms(it) - self.start_ms))
    }

    fn in_turn(&self, state: &Notes, turn: &Effects<Notes>, value: &Value) -> Value {
        match value.as_str() {
            Some("$state") => json!(state),
            Some("$due") => self.since_start(turn.due()),
            Some("$alarm") => self.since_start(turn.alarm()),
            _ => self.anywhere(&turn.key(), value),
        }
    }

    fn in_attempt(&self, task: &Task<Notes>, value: &Value) -> Value {
        match value.as_str() {
            Some("$attempt") => json!(task.attempt()),
            Some("$may_have_begun") => json!(task.may_have_begun()),
            Some("$name") => json!(task.name()),
            Some("$id") => json!(self.number_of(task.id())),
            _ => self.anywhere(task.key(), value),
        }
    }

    pub fn anywhere(&self, key: &str, value: &Value) -> Value {
        match value.as_str().unwrap_or_default() {
            "$key" => json!(key),
            "$now" => self.now(),
            other => {
                other.strip_prefix("$text:").map_or_else(|| value.clone(), |n| json!("x".repeat(n.parse().unwrap())))
            }
        }
    }
}

fn library_error(code: &str) -> Error {
    let why = "raised".to_owned();
    match code {
        "TURN_CANCELLED" => Error::TurnCancelled(why),
        "VERSION_CONFLICT" => Error::VersionConflict(why),
        _ => Error::from_code(code, why),
    }
}

async fn read_entries(turn: &mut Effects<Notes>, action: &Value) -> Result<Value, Error> {
    let ((form, of), which) = (collection(&action[1]), &action[2]);
    let (numbers, keys) = (page(which, Value::as_u64), page(which, Value::as_str));
    Ok(match (text(&action[0]), form) {
        ("get", "log") => json!(turn.log::<Value>(of).get(number(which)).await?),
        ("get", _) => json!(turn.map::<Value>(of).get(text(which)).await?),
        ("page", "log") => json!(turn.log::<Value>(of).page(numbers).await?),
        ("page", _) => json!(turn.map::<Value>(of).page(keys).await?),
        (_, "log") => json!(turn.log::<Value>(of).delete_range(numbers).await?),
        (_, _) => json!(turn.map::<Value>(of).delete_range(keys).await?),
    })
}
