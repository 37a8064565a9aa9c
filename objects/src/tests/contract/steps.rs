//! Takes the steps of a scenario, and compares what each gives with what it expects.

use super::kind::{self, BOXES, Notes, RUN, WITH_OUTPUT};
use super::live_model;
use super::live_steps::{self, Rooms};
use super::scripts::{Scripts, collection, limit, list, millis, name, number, page, text};
use super::{Scenario, tables};
use crate::testkit::TestStore;
use crate::tests::{HOUR, start};
use crate::{Bytes, Error, MethodError, OutputEvent, Page, Start, TaskRef, lock};
use futures::{FutureExt, StreamExt, TryStreamExt};
use leasehold_shards::testkit::TestShards;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The fields of a step beside the one that says what it does.
const OPTIONS: &str = "method do idempotency_key timeout parts of range wait_for_tasks sorted task name started after resume \
    take to pad reads times skip as gives count fails saying with violates";

/// How long a step of a scenario with a pace may wait.
const LONGEST_PACED_STEP: Duration = Duration::from_secs(20);

type Ended = Result<Value, Error>;

pub enum Outcome {
    Ended(Ended),
    Hangs,
}

pub struct Player {
    test: TestStore,
    cluster: TestShards<()>,
    scripts: Arc<Scripts>,
    background: RefCell<BTreeMap<String, JoinHandle<Ended>>>,
    /// Of the last event that was read from an output.
    cursor: RefCell<Option<Arc<str>>>,
    rooms: Rooms,
    pace_ms: Option<u64>,
    began: Instant,
}

impl Player {
    pub async fn start(scenario: &Scenario) -> Rc<Self> {
        let (cluster, test, _) = start::<()>().await;
        let mut test = test.exact_time();
        if let Some(names) = &scenario.tables {
            test = test.with_ddl(tables::DDL).unwrap();
            test.store().objects_with::<Notes>(BOXES.name(), tables::options(names)).unwrap();
        }

        let scripts = Arc::new(Scripts::new(test.store()));
        live_model::OPTIONS.set(scenario.live.clone());
        test.store().serve(kind::methods(&scripts)).unwrap();
        let (own, script) = (Arc::clone(&scripts), scenario.on_alarm.clone().unwrap_or(json!([])));
        let callback = move |_, key: String| {
            let (own, script) = (Arc::clone(&own), script.clone());
            async move { own.play_block(&key, &script).await.map(drop) }
        };
        scripts.boxes.on_alarm(256, callback).unwrap();
        Rc::new(Self {
            test,
            cluster,
            scripts,
            background: RefCell::default(),
            cursor: RefCell::default(),
            rooms: Rooms::new(),
            pace_ms: scenario.pace,
            began: Instant::now(),
        })
    }

    pub async fn play(self: &Rc<Self>, step: &Value) -> Result<(), String> {
        match self.outcome_of(step).await {
            Outcome::Ended(_) if step.get("as").is_some() => Ok(()),
            Outcome::Ended(ended) => judge(step, ended),
            Outcome::Hangs => Err("it does not end".to_owned()),
        }
    }

    /// Takes a step, and then waits until the next may begin.
    pub async fn outcome_of(self: &Rc<Self>, step: &Value) -> Outcome {
        let outcome = match step.get("as") {
            Some(name) => {
                self.begin_in_background(name, step).await;
                Outcome::Ended(Ok(Value::Null))
            }
            None => timeout(self.patience_for(step), self.take(step)).await.map_or(Outcome::Hangs, Outcome::Ended),
        };

        if let Some(pace_ms) = self.pace_ms {
            let passed_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap();
            sleep_until(self.began + Duration::from_millis((passed_ms / pace_ms + 1) * pace_ms)).await;
        }
        outcome
    }

    fn patience_for(&self, step: &Value) -> Duration {
        if self.pace_ms.is_some() {
            return LONGEST_PACED_STEP + step.get("pass").map_or(Duration::ZERO, millis);
        }
        let is_live = live_steps::VERBS.iter().any(|verb| step.get(verb).is_some());
        if is_live { live_steps::LONGEST_STEP } else { HOUR }
    }

    async fn begin_in_background(self: &Rc<Self>, name: &Value, step: &Value) {
        let (own, step) = (Rc::clone(self), step.clone());
        self.background.borrow_mut().insert(text(name).to_owned(), spawn_local(async move { own.take(&step).await }));
        // Time is paused, so this ends once the step has to wait.
        sleep(Duration::from_millis(1)).await;
    }

    pub fn finish(&self) -> Result<(), String> {
        match (lock(&self.scripts.unknown_actions).first(), self.background.borrow().keys().next()) {
            (Some(action), _) => Err(format!("this action is unknown there: {action}")),
            (None, Some(name)) => Err(format!("no step awaits {name}")),
            (None, None) => Ok(()),
        }
    }

    async fn take(&self, step: &Value) -> Ended {
        let fields = step.as_object().unwrap().iter().filter(|(field, _)| !OPTIONS.split(' ').any(|it| it == *field));
        let [(verb, value)] = Vec::from_iter(fields)[..] else { panic!("this step is unknown: {step}") };
        let (Self { test, cluster, scripts, .. }, client) = (self, &self.scripts.client);
        match (verb.as_str(), value.as_str()) {
            ("late_call", _) => {
                let attempt = lock(&scripts.attempts)[number(value) as usize - 1].clone();
                let method = step.get("method").map_or(RUN, |it| BOXES.method(name(it)));
                return Ok(json!(attempt.call(method, (step["do"].clone(),)).await?));
            }
            ("late_emit", _) => {
                let attempt = lock(&scripts.attempts)[number(value) as usize - 1].clone();
                attempt.emit(0).await?;
            }
            ("await", Some(name)) => {
                let running = self.background.borrow_mut().remove(name).unwrap();
                return running.await.unwrap();
            }
            ("keys", _) => return Ok(json!(client.keys(BOXES, value["after"].as_str(), limit(value)).await?)),
            ("pass", _) => sleep(millis(value)).await,
            ("marked", _) => {
                sleep(live_steps::MOMENT).await;
                return Ok(json!(scripts.marks.borrow().iter().filter(|it| *it == value).count()));
            }
            ("sql", Some(sql)) => return Ok(json!(test.sql(sql, step.get("with").map_or(&[], list))?)),
            ("clock", _) => return Ok(scripts.now()),
            ("marks", _) => return Ok(self.take_marks(number(value) as usize, step["sorted"] == true).await),
            ("advance", _) if step["wait_for_tasks"] == false => {
                reported(test.advance_without_waiting_for_tasks(millis(value))).await?
            }
            ("advance", _) => reported(test.advance(millis(value))).await?,
            ("shard", Some("revoke")) => _ = cluster.revoke(0).await,
            ("shard", Some("lose")) => cluster.lose(0).await,
            ("shard", Some("assign")) => _ = cluster.assign(0).await.unwrap(),
            ("lose_commits", _) => list(value).iter().for_each(|stored| test.fail_next_commit(stored == true)),
            ("set", Some(flag)) => scripts.flags.send_modify(|flags| _ = flags.insert(flag.to_owned())),
            (verb, _) if live_steps::VERBS.contains(&verb) => return self.rooms.take(test, cluster, verb, step).await,
            (verb, key) => return self.ask(verb, key.unwrap_or_default(), step).await,
        }
        Ok(Value::Null)
    }

    /// Takes a step that is about one object.
    async fn ask(&self, verb: &str, key: &str, step: &Value) -> Ended {
        let (client, script, range) = (&self.scripts.client, &step["do"], &step["range"]);
        let object = client.at(BOXES, key).timeout(step.get("timeout").map_or(Duration::from_secs(30), millis));
        Ok(match (verb, collection(&step["of"])) {
            ("call", _) => {
                let call = object.call(step.get("method").map_or("run", text), std::slice::from_ref(script));
                call.idempotency_key(step["idempotency_key"].as_str()).await?
            }
            ("bytes", _) => {
                let (method, parts) = (BOXES.method::<_, Vec<Bytes>>(name(&step["method"])), list(&step["parts"]));
                client.call(method, key, (Vec::from_iter(parts.iter().map(from_hex)),)).await?.iter().map(hex).collect()
            }
            ("open", _) => match step["idempotency_key"].as_str() {
                Some(idempotency_key) => json!(self.scripts.play_once(key, idempotency_key, script).await?),
                None => json!(self.scripts.play_block(key, script).await?),
            },
            ("read", _) => json!(object.read().await?),
            ("blobs", _) => {
                object.log::<Bytes>("blobs").page(Page::first(1000)).await?.iter().map(|it| hex(&it.1)).collect()
            }
            ("page", ("log", log)) => json!(object.log::<Value>(log).page(page(range, Value::as_u64)).await?),
            ("page", ("map", map)) => json!(object.map::<Value>(map).page(page(range, Value::as_str)).await?),
            ("output", _) => self.read_output(key, step).await?,
            ("follow", ("log", log)) => {
                let entries = object.log::<Value>(log).follow(Start::after_number(number(&step["after"]))).await?;
                Value::Array(
                    entries.take(number(&step["take"]) as usize).map_ok(|it| json!(it.value)).try_collect().await?,
                )
            }
            ("catch_up", ("log", log)) => {
                let mut pages = object.log::<Value>(log).follow_pages(Start::Oldest).await?;
                let mut script = Some(script);
                let mut count = 0;
                loop {
                    let page = pages.try_next().await?.expect("the follower has ended");
                    count += page.entries.len();
                    if page.caught_up {
                        break json!(count);
                    }
                    if let Some(script) = script.take() {
                        let _: Value = object.call("run", std::slice::from_ref(script)).await?;
                    }
                }
            }
            ("kept", _) => {
                let kept = self.test.kept_messages().into_iter();
                kept.map(|it| json!([it.key, it.method, it.code, it.reason])).collect()
            }
            ("interrupt", _) => json!(self.test.interrupt_tasks(BOXES, key).await),
            _ => panic!("this step is unknown: {step}"),
        })
    }

    async fn read_output(&self, key: &str, step: &Value) -> Ended {
        let id = step.get("started").map(|nth| lock(&self.scripts.outputs)[number(nth) as usize - 1].clone());
        let task = id.as_deref().map_or_else(|| TaskRef::Name(text(&step["name"])), TaskRef::Id);
        let wanted = step["task"].as_str().unwrap_or("stream");
        let definition = WITH_OUTPUT.into_iter().find(|it| it.name() == wanted).unwrap();
        let resumed = self.cursor.borrow().clone().filter(|_| step["resume"] == true);
        let events = self
            .scripts
            .client
            .at(BOXES, key)
            .output_of::<Value>(definition, task, resumed.as_deref().or(step["after"].as_str()))
            .await?;
        let given = events.take(step.get("take").map_or(u64::MAX, number) as usize).map_ok(|it| {
            self.cursor.replace(Some(it.cursor));
            match &*it.event {
                OutputEvent::Item { value } => json!({ "item": value }),
                OutputEvent::Restart { attempt } => json!({ "restart": attempt }),
                OutputEvent::End(end) => {
                    json!({ "end": json!(end)["status"], "error": json!(end)["failure"]["error"] })
                }
            }
        });
        Ok(Value::Array(given.try_collect().await?))
    }

    async fn take_marks(&self, least: usize, is_sorted: bool) -> Value {
        self.scripts.marks.subscribe().wait_for(|marks| marks.len() >= least).await.unwrap();
        let mut marks = self.scripts.marks.send_replace(Vec::new());
        if is_sorted {
            marks.sort_by(|a, b| text(a).cmp(text(b)));
        }
        marks.into()
    }
}

/// The testkit reports a failure by a panic.
async fn reported(work: impl Future<Output = ()>) -> Result<(), Error> {
    let caught = AssertUnwindSafe(work).catch_unwind().await;
    caught.map_err(|why| Error::Rejected { code: "FAILED".into(), message: MethodError::panic(&*why).to_string() })
}

fn hex(bytes: &Bytes) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

pub fn from_hex(hex: &Value) -> Bytes {
    let hex = text(hex);
    Bytes((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect())
}

/// The code that a scenario expects by `fails`.
pub fn code_of(error: &Error) -> &str {
    if let Error::Rejected { code, .. } = error { code } else { error.code() }
}

fn judge(step: &Value, ended: Ended) -> Result<(), String> {
    match ended {
        Ok(given) => {
            let is_expected = step.get("fails").is_none()
                && step.get("gives").is_none_or(|expected| fits(&given, expected))
                && step.get("count").is_none_or(|count| *count == list(&given).len());
            is_expected.then_some(()).ok_or_else(|| format!("it gives {given}"))
        }
        Err(error) => {
            let code = code_of(&error);
            let is_expected = step["fails"] == code
                && error.to_string().contains(step.get("saying").map_or("", text))
                && step.get("violates").is_none_or(|expected| violates(&error, expected));
            is_expected.then_some(()).ok_or_else(|| format!("it fails with {code}: {error}"))
        }
    }
}

fn violates(error: &Error, expected: &Value) -> bool {
    matches!(error, Error::ConstraintViolated(violation) if fits(&json!(violation), expected))
}

fn fits(given: &Value, expected: &Value) -> bool {
    match (given, expected) {
        (Value::Array(given), Value::Array(expected)) => {
            given.len() == expected.len() && given.iter().zip(expected).all(|(given, expected)| fits(given, expected))
        }
        (Value::Object(given), Value::Object(expected)) => {
            expected.iter().all(|(field, expected)| given.get(field).is_some_and(|given| fits(given, expected)))
        }
        _ => given == expected,
    }
}
