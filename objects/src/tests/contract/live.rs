//! The live model of the contract's kind, and the steps of its clients.

use super::kind::{BOXES, Notes};
use super::scripts::{Scripts, list, number, text};
use crate::__generated::{Shared, serve_live};
use crate::{
    Client, Connection, Effects, Error, Instance, Kind, Live, Loading, MethodError, MethodResult, Methods, Object,
    Payload, Store, Subscription, live,
};
use futures::StreamExt;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Object for Notes {
    const KIND: Kind<Self> = BOXES;

    type Handle<Way> = Way;

    fn handle<Way>(way: Way) -> Way {
        way
    }

    fn serve(store: &Store, shared: &Shared) -> Result<Methods, Error> {
        serve_live::<Self, Model>(store, shared)?;
        Ok(Methods::new())
    }
}

struct Model {
    notes: Vec<Value>,
    saved: usize,
    scripts: Arc<Scripts>,
}

impl Drop for Model {
    fn drop(&mut self) {
        self.scripts.mark(json!("end"));
    }
}

#[live(idle = Duration::from_millis(200), max_message_bytes = 10_000)]
impl Live for Model {
    type Object = Notes;
    type Peer = String;

    async fn load(_: &Notes, turn: &mut Effects<Notes>, loading: &mut Loading) -> MethodResult<Self> {
        let scripts = Arc::clone(&*loading.shared::<Arc<Scripts>>()?);
        scripts.mark(json!("load"));
        if &*turn.key() == "refused" {
            return Err(MethodError::rejected("REFUSED", "refused"));
        }

        let notes = Vec::from_iter(turn.log("notes").all().await?.into_iter().map(|(_, note)| note));
        Ok(Self { saved: notes.len(), notes, scripts })
    }

    fn save(&mut self, _: &mut Notes, turn: &mut Effects<Notes>) -> MethodResult {
        for note in &self.notes[self.saved..] {
            turn.log("notes").append(note)?;
        }
        self.saved = self.notes.len();
        Ok(())
    }

    async fn connect(instance: &Instance<Self>, connection: &Connection<String>) -> MethodResult {
        instance.model().scripts.mark(json!(format!("connect {}", connection.peer())));
        assert_ne!(connection.peer(), "broken");
        Ok(())
    }

    async fn message(instance: &Instance<Self>, connection: &Connection<String>, payload: Payload) -> MethodResult {
        play(instance, Some(connection), &payload.parse()?)
    }

    async fn disconnect(instance: &Instance<Self>, connection: &Connection<String>) -> MethodResult {
        instance.model().scripts.mark(json!(format!("disconnect {}", connection.peer())));
        Ok(())
    }
}

fn play(instance: &Instance<Model>, connection: Option<&Connection<String>>, script: &Value) -> MethodResult {
    let scripts = Arc::clone(&instance.model().scripts);
    let reply = |value: Value| connection.unwrap().send(value.to_string());
    for action in list(script) {
        let value = scripts.anywhere(instance.key(), &action[1]);
        match text(&action[0]) {
            "edit" => {
                instance.model().notes.push(value);
                instance.changed();
            }
            "reply" => reply(value),
            "broadcast" => instance.broadcast(value.to_string()),
            "notes" => reply(json!(instance.model().notes)),
            "who" => reply(instance.connections().iter().map(|it| json!(it.peer())).collect()),
            "close" => connection.unwrap().close(number(&value).try_into()?, ""),
            "throw" => return Err(MethodError::new("Broken", "thrown")),
            _ => scripts.fail(action)?,
        }
    }
    Ok(())
}

/// The clients of one scenario, by name.
#[derive(Default)]
pub struct Clients(RefCell<BTreeMap<String, Subscription>>);

impl Clients {
    pub async fn take(&self, client: &Client, verb: &str, name: &str, step: &Value) -> Result<Value, Error> {
        if verb == "use" {
            let script = step["do"].clone();
            let function = move |instance: &Instance<Model>| {
                play(instance, None, &script).unwrap();
                json!(instance.model().notes)
            };
            return client.live(name).with(function).await;
        }

        let known = self.0.borrow_mut().remove(name);
        let mut own = known.unwrap_or_else(|| client.live::<Model>(text(&step["to"])).subscribe(name.to_owned()));
        let given = match verb {
            "leave" => return Ok(Value::Null),
            "say" => {
                let padding = " ".repeat(step.get("pad").map_or(0, number) as usize);
                own.send(format!("{}{padding}", step["do"])).await;
                Value::Null
            }
            "hear" => own.next().await.unwrap_or_else(|| panic!("{name} is closed: {own:?}")).parse()?,
            "closed" => {
                assert_eq!(own.next().await, None);
                json!(own.close().unwrap().code)
            }
            _ => Value::Null,
        };
        self.0.borrow_mut().insert(name.to_owned(), own);
        Ok(given)
    }
}
