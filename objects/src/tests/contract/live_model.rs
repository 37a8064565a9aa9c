//! The live model of the contract's kind.

use super::kind::{BOXES, Notes, RUN_EXISTING};
use super::scripts::{Scripts, list, number, numbered, text};
use crate::__generated::{Shared, serve_live};
use crate::{
    Connection, DocumentFunctions, Effects, Error, Instance, Kind, Live, LiveDocument, LiveOptions, Loading,
    MethodResult, Methods, Object, Payload, Store,
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

thread_local! {
    /// A model's options belong to its type. A scenario runs on one thread, and sets them here.
    pub static OPTIONS: RefCell<Options> = RefCell::default();
}

/// A scenario's `live`.
#[derive(Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    idle: u64,
    max_message_bytes: Option<usize>,
    must_exist: bool,
    save_delay: Option<u64>,
    retry: Option<u64>,
    load: Vec<Value>,
    save: Option<Vec<Value>>,
    disconnect: Value,
    reload: Option<Value>,
    event: bool,
    tick: Option<u64>,
    document: bool,
    snapshot: Vec<Value>,
    snapshot_pad: usize,
    says_complete: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            idle: 200,
            max_message_bytes: Some(10_000),
            must_exist: false,
            save_delay: None,
            retry: None,
            load: Vec::new(),
            save: Some(Vec::new()),
            disconnect: json!([]),
            reload: None,
            event: false,
            tick: None,
            document: false,
            snapshot: Vec::new(),
            snapshot_pad: 0,
            says_complete: true,
        }
    }
}

fn options() -> Options {
    OPTIONS.with_borrow(Options::clone)
}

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

pub struct Peer {
    pub name: String,
    /// That of its `connect`.
    pub script: Value,
}

pub struct Model {
    pub notes: Notes,
    unsaved: Notes,
    /// Of the state.
    copy: Notes,
    words: Vec<String>,
    scripts: Arc<Scripts>,
}

impl Drop for Model {
    fn drop(&mut self) {
        self.scripts.mark(json!("end"));
    }
}

impl Live for Model {
    type Object = Notes;
    type Peer = Peer;

    fn options() -> LiveOptions {
        let given = options();
        let mut options = LiveOptions::new(given.save.is_some(), given.reload.is_some(), given.event)
            .idle(Duration::from_millis(given.idle));
        if given.document {
            options = options.document();
        }
        if let Some(limit) = given.max_message_bytes {
            options = options.max_message_bytes(limit);
        }
        if given.must_exist {
            options = options.must_exist();
        }
        if let Some(delay) = given.save_delay {
            options = options.save_delay(Duration::from_millis(delay));
        }
        if let Some(retry) = given.retry {
            options = options.retry(Duration::from_millis(retry));
        }
        options
    }

    fn document_functions() -> Option<DocumentFunctions<Self>> {
        options().document.then(DocumentFunctions::default)
    }

    async fn load(state: &Notes, turn: &mut Effects<Notes>, loading: &mut Loading) -> MethodResult<Self> {
        let scripts = Arc::clone(&*loading.shared::<Arc<Scripts>>()?);
        scripts.mark(json!("load"));
        let mut notes = stored_notes(turn).await?;

        let mut unsaved = Vec::new();
        for action in options().load {
            if action[0] == "edit" {
                unsaved.push(action[1].clone());
                loading.changed();
            } else {
                scripts.play_on(&mut state.clone(), turn, &json!([action])).await?;
            }
        }
        notes.extend(unsaved.clone());
        Ok(Self { notes, unsaved, copy: state.clone(), words: Vec::new(), scripts })
    }

    fn save(&mut self, state: &mut Notes, turn: &mut Effects<Notes>) -> MethodResult {
        let saved = std::mem::take(&mut self.unsaved);
        for note in &saved {
            turn.log("notes").append(note)?;
        }

        for action in &options().save.unwrap_or_default() {
            let (times, action) = match text(&action[0]) {
                "write_copy" => {
                    state.clone_from(&self.copy);
                    continue;
                }
                "each" => (saved.len(), &action[1]),
                "if_saving" => (usize::from(saved.contains(&action[1])), &action[2]),
                _ => (1, action),
            };
            for _ in 0..times {
                self.scripts.act(state, turn, &Value::Null, action, &mut Vec::new())?;
            }
        }
        Ok(())
    }

    async fn reload(instance: &Instance<Self>, state: &Notes, turn: &mut Effects<Notes>) -> MethodResult {
        let scripts = scripts_of(instance);
        scripts.mark(json!("reload"));
        let stored = stored_notes(turn).await?;
        {
            let model = &mut *instance.model();
            model.notes = [stored, model.unsaved.clone()].concat();
            model.copy.clone_from(state);
        }
        scripts.play_on(&mut state.clone(), turn, &options().reload.unwrap()).await?;
        Ok(())
    }

    async fn run(instance: &Instance<Self>) -> MethodResult {
        let Some(tick) = options().tick else { return Ok(()) };
        loop {
            sleep(Duration::from_millis(tick)).await;
            play(instance, &json!([["mark", "tick"], ["edit", "tick"]]))?;
        }
    }

    async fn connect(instance: &Instance<Self>, connection: &Connection<Peer>) -> MethodResult {
        scripts_of(instance).mark(json!(format!("connect {}", connection.peer().name)));
        play_for(instance, connection, &connection.peer().script).await
    }

    async fn message(instance: &Instance<Self>, connection: &Connection<Peer>, payload: Payload) -> MethodResult {
        play_for(instance, connection, &payload.parse()?).await
    }

    async fn disconnect(instance: &Instance<Self>, connection: &Connection<Peer>) -> MethodResult {
        scripts_of(instance).mark(json!(format!("disconnect {}", connection.peer().name)));
        play_for(instance, connection, &options().disconnect).await
    }

    fn event(instance: &Instance<Self>, event: Payload) -> MethodResult {
        if options().event {
            return play(instance, &event.parse()?);
        }
        instance.broadcast(event);
        Ok(())
    }
}

impl LiveDocument for Model {
    fn apply(&mut self, update: &[u8]) -> MethodResult {
        for word in words_in(update) {
            if word == "!" {
                self.words.clear();
            } else {
                self.words.push(word.to_owned());
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> MethodResult<Vec<u8>> {
        for action in &options().snapshot {
            match text(&action[0]) {
                "mark" => self.scripts.mark(action[1].clone()),
                _ => self.scripts.fail(action)?,
            }
        }
        Ok(padded(&self.words.join(" "), options().snapshot_pad))
    }

    fn is_complete(&mut self) -> bool {
        options().says_complete && !self.words.iter().any(|word| word == "?")
    }
}

pub fn words_in(update: &[u8]) -> impl Iterator<Item = &str> {
    str::from_utf8(update.trim_ascii_end()).unwrap().split(' ').filter(|word| !word.is_empty())
}

pub fn shortened(word: &str) -> Value {
    if word.len() > 20 { json!(word.len()) } else { json!(word) }
}

fn padded(text: &str, spaces: usize) -> Vec<u8> {
    [text, &" ".repeat(spaces)].concat().into_bytes()
}

async fn stored_notes(turn: &mut Effects<Notes>) -> Result<Notes, Error> {
    Ok(turn.log("notes").all().await?.into_iter().map(|(_, note)| note).collect())
}

fn scripts_of(instance: &Instance<Model>) -> Arc<Scripts> {
    Arc::clone(&instance.model().scripts)
}

pub fn names(instance: &Instance<Model>) -> Value {
    instance.connections().iter().map(|it| json!(it.peer().name)).collect()
}

/// Plays a script that has no connection, and does not wait.
pub fn play(instance: &Instance<Model>, script: &Value) -> MethodResult {
    list(script).iter().try_for_each(|action| act(instance, None, action))
}

async fn play_for(instance: &Instance<Model>, connection: &Connection<Peer>, script: &Value) -> MethodResult {
    let scripts = scripts_of(instance);
    for action in list(script) {
        match text(&action[0]) {
            "wait" => scripts.wait(&action[1]).await,
            "call" => scripts.call(action).await?,
            "call_existing" => _ = instance.client().call(RUN_EXISTING, text(&action[1]), (json!([]),)).await?,
            "drain" => connection.drain().await,
            _ => act(instance, Some(connection), action)?,
        }
    }
    Ok(())
}

fn act(instance: &Instance<Model>, connection: Option<&Connection<Peer>>, action: &Value) -> MethodResult {
    let scripts = scripts_of(instance);
    let [first, second] = [1, 2].map(|index| scripts.anywhere(instance.key(), &action[index]));
    let reply = |value: Value| connection.unwrap().send(value.to_string());
    match text(&action[0]) {
        "mark" => scripts.mark(first),
        "edit" => {
            instance.model().notes.push(first.clone());
            instance.model().unsaved.push(first);
            instance.changed();
        }
        "edit_copy" => {
            instance.model().copy.push(first);
            instance.changed();
        }
        "changed" => instance.changed(),
        "store" => {
            instance.model().apply(text(&first).as_bytes())?;
            instance.store(padded(text(&first), second.as_u64().unwrap_or(0).try_into()?));
        }
        "words" => reply(instance.model().words.iter().map(|word| shortened(word)).collect()),
        "reply" => reply(first),
        "tell" => {
            for other in instance.connections().iter().filter(|it| first == it.peer().name) {
                other.send(second.to_string());
            }
        }
        "broadcast" => instance.broadcast(first.to_string()),
        "relay" => instance.broadcast_except(connection.unwrap(), first.to_string()),
        "notes" => reply(json!(instance.model().notes)),
        "who" => reply(names(instance)),
        "close" => connection.unwrap().close(number(&first).try_into()?, ""),
        "repeat" => numbered(&second, &first).iter().try_for_each(|it| act(instance, connection, it))?,
        _ => scripts.fail(action)?,
    }
    Ok(())
}
