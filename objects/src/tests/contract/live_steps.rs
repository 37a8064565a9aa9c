//! Takes the steps that are about live objects.

use super::caller::Caller;
use super::kind::BOXES;
use super::live_model::{Model, Peer, names, play, shortened, words_in};
use super::scripts::{list, number, numbered, text};
use crate::testkit::TestStore;
use crate::tests::live::{Warnings, gauges};
use crate::{Error, Instance};
use leasehold_persistence::objects::Health;
use leasehold_shards::testkit::TestShards;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

pub const VERBS: [&str; 16] = [
    "connect", "join", "say", "hear", "quiet", "closed", "reason", "leave", "use", "use_who", "database", "logged",
    "gauges", "updates", "entries", "heard",
];
/// The time that a step lets pass before it looks.
pub const MOMENT: Duration = Duration::from_millis(10);
pub const LONGEST_STEP: Duration = Duration::from_secs(3);

/// The clients of one scenario, and its log.
pub struct Rooms {
    callers: RefCell<BTreeMap<String, Rc<Caller>>>,
    warnings: Warnings,
}

impl Rooms {
    pub fn new() -> Self {
        Self { callers: RefCell::default(), warnings: Warnings::collect() }
    }

    pub async fn take(
        &self,
        test: &TestStore,
        cluster: &TestShards<()>,
        verb: &str,
        step: &Value,
    ) -> Result<Value, Error> {
        if matches!(verb, "quiet" | "logged" | "gauges" | "entries") {
            sleep(MOMENT).await;
        }

        let value = &step[verb];
        match (verb, value.as_str()) {
            ("use", Some(key)) => {
                let script = step["do"].clone();
                let function = move |instance: &Instance<Model>| {
                    play(instance, &script).map_err(|it| it.to_error())?;
                    Ok(json!(instance.model().notes))
                };
                return test.store().client().live(key).with(function).await?;
            }
            ("use_who", Some(key)) => return test.store().client().live(key).with(names).await,
            ("updates", Some(key)) => {
                let updates = test.store().client().at(BOXES, key).updates().await?;
                return Ok(updates.iter().map(|it| Value::from_iter(words_in(it).map(shortened))).collect());
            }
            ("entries", Some(key)) => {
                let entries = test.store().client().at(BOXES, key).log("leasehold.updates").all().await?;
                return Ok(entries.iter().map(|(number, entry)| describe_entry(*number, entry)).collect());
            }
            ("database", Some("away")) => test.rows.set_health(Health::Away),
            ("database", Some("slow")) => test.rows.set_health(Health::Slow),
            ("database", Some("well")) => test.rows.set_health(Health::Well),
            ("database", Some("rewound")) => test.store.cache.drop_rows(),
            ("logged", _) => return Ok(json!(self.warnings.with(&Vec::from_iter(list(value).iter().map(text))))),
            ("gauges", _) => return Ok(json!(gauges(cluster, "box"))),
            _ => return Ok(self.take_for_caller(test, verb, step).await),
        }
        Ok(Value::Null)
    }

    async fn take_for_caller(&self, test: &TestStore, verb: &str, step: &Value) -> Value {
        let name = text(&step[verb]);
        if matches!(verb, "connect" | "join") {
            let peer = Peer { name: name.to_owned(), script: step.get("do").cloned().unwrap_or(json!([])) };
            let object = test.store().client().live::<Model>(step.get("to").map_or("a", text));
            let caller = Caller::connect(object, peer, step["reads"] != false);
            self.callers.borrow_mut().insert(name.to_owned(), Rc::new(caller));
        }

        let caller = Rc::clone(&self.callers.borrow()[name]);
        let hear = async || -> Value {
            let heard = caller.hear().await.unwrap_or_else(|close| panic!("{step} finds {close:?}"));
            heard.parse().unwrap()
        };
        match verb {
            "connect" => {}
            "join" => {
                caller.say(r#"[["reply", "in"]]"#);
                assert_eq!(hear().await, "in");
            }
            "say" => {
                let padding = " ".repeat(step.get("pad").map_or(0, number) as usize);
                let scripts =
                    step.get("times").map_or_else(|| vec![step["do"].clone()], |it| numbered(&step["do"], it));
                for script in scripts {
                    caller.say(format!("{script}{padding}"));
                }
            }
            "hear" => {
                let Some(count) = step.get("take") else { return hear().await };
                let mut heard = Vec::new();
                for _ in 0..number(count) {
                    heard.push(hear().await);
                }
                return heard.into();
            }
            "heard" => {
                let (messages, close) = caller.take_all();
                let messages = Vec::from_iter(messages.iter().map(|it| it.parse::<Value>().unwrap()));
                return json!({ "messages": messages, "code": close.map(|it| it.code) });
            }
            "quiet" => assert!(caller.is_quiet(), "{step} finds a message, or a close"),
            "closed" => loop {
                match caller.hear().await {
                    Ok(_) => assert!(step["skip"] == true, "{step} finds a message"),
                    Err(close) => return json!(close.code),
                }
            },
            "reason" => return json!(caller.hear().await.unwrap_err().reason),
            "leave" => caller.leave(),
            _ => panic!("this step is unknown: {step}"),
        }
        Value::Null
    }
}

fn describe_entry(number: u64, entry: &BTreeMap<String, Value>) -> String {
    let mut words = vec![number.to_string()];
    for (name, value) in entry {
        words.push(match value.as_str() {
            Some(data) if data.len() > 40 => format!("{name}={}", data.len()),
            Some(data) => format!("{name}={data}"),
            None => format!("{name}={value}"),
        });
    }
    words.join(" ")
}
