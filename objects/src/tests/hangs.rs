//! What is known of the code that runs (C9), and what a hold refuses (C10).

use super::live::Warnings;
use crate::hangs::Polls;
use crate::{
    Connection, Effects, Error, Instance, Live, Loading, MethodResult, Methods, Object, Objects, Payload, Turn,
    connect, live, lock, object,
};
use futures::StreamExt;
use leasehold_objects_storage::strikes::{Culprit, KeyWork, Running, Sort, store_strike};
use leasehold_shards::testkit::TestShards;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

/// The name and the work that a sample would have shown, by the place in the user's code.
type Sights = BTreeMap<&'static str, (String, Option<Sort>)>;

#[derive(Clone)]
struct Witness {
    polls: Arc<Polls>,
    sights: Arc<Mutex<Sights>>,
    desks: Objects<Desk>,
    client: crate::Client,
}

impl Witness {
    fn look(&self, place: &'static str) {
        let Running { kind, key, name, work, .. } = self.polls.any_step().expect(place).running;
        assert_eq!((&*kind, &*key), (Desk::KIND.name(), "a"));
        lock(&self.sights).insert(place, (name.to_string(), work));
    }

    async fn open(&self, place: &'static str) -> Result<(), Error> {
        let block = async |_: &mut Turn<Desk>| {
            yield_now().await;
            self.look(place);
            Ok(())
        };
        self.desks.open("a", block).await
    }

    /// Checks the sight of each place, once its code has run.
    async fn expect(&self, expected: &[(&str, &str, Option<Sort>)]) {
        for (place, name, work) in expected {
            let seen = async {
                while !lock(&self.sights).contains_key(place) {
                    sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(Duration::from_secs(60), seen).await.expect(place);
            assert_eq!(lock(&self.sights)[place], ((*name).to_owned(), *work), "{place}");
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Desk;

#[object(live = Session)]
impl Desk {
    #[method]
    fn edit(&self, by_alarm: bool, #[shared] witness: &Witness) {
        witness.look(if by_alarm { "call of an alarm" } else { "method" });
    }

    #[method]
    fn note(&self, turn: &mut Effects<Self>, #[shared] witness: &Witness) -> MethodResult {
        witness.look("message");
        Ok(turn.publish(&0)?)
    }

    #[method]
    fn plan(&self, turn: &mut Effects<Self>) -> MethodResult {
        turn.set_alarm(turn.now());
        turn.tasks().tidy()?;
        Ok(turn.to_self().note()?)
    }

    #[alarm]
    async fn ring(_: Objects<Self>, key: String, #[shared] witness: &Witness) -> Result<(), Error> {
        witness.look("alarm");
        witness.open("block of an alarm").await?;
        witness.client.to::<Self>(&key).edit(true).await
    }

    #[task]
    async fn tidy(#[shared] witness: &Witness) -> MethodResult {
        witness.look("task");
        Ok(witness.open("block of a task").await?)
    }
}

struct Session(Witness);

impl Drop for Session {
    fn drop(&mut self) {
        // The runtime also drops a model, in no step, when a test ends.
        if self.0.polls.any_step().is_some() {
            self.0.look("clean-up");
        }
    }
}

#[live]
impl Live for Session {
    type Object = Desk;
    type Peer = ();

    async fn load(_: &Desk, _: &mut Effects<Desk>, loading: &mut Loading) -> MethodResult<Self> {
        let witness = loading.shared::<Witness>()?;
        witness.look("load");
        loading.changed();
        Ok(Self(Witness::clone(&witness)))
    }

    fn save(&mut self, _: &mut Desk, _: &mut Effects<Desk>) -> MethodResult {
        self.0.look("save");
        Ok(())
    }

    async fn run(desk: &Instance<Self>) -> MethodResult {
        desk.model().0.look("run");
        Ok(())
    }

    async fn connect(desk: &Instance<Self>, _: &Connection<()>) -> MethodResult {
        desk.model().0.look("connect");
        Ok(())
    }

    async fn message(desk: &Instance<Self>, _: &Connection<()>, _: Payload) -> MethodResult {
        yield_now().await;
        desk.model().0.look("handler");
        Ok(())
    }

    async fn disconnect(desk: &Instance<Self>, _: &Connection<()>) -> MethodResult {
        desk.model().0.look("disconnect");
        Ok(())
    }

    fn event(desk: &Instance<Self>, _: Payload) -> MethodResult {
        desk.model().0.look("event");
        Ok(())
    }
}

/// Serves desks. Each work in `struck` has two strikes for the key "a".
async fn start(struck: &[Sort], hold_keys: bool) -> (Witness, impl Sized) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("objects.db").display());
    let database = connect(url).namespace("test").hold_keys(hold_keys).await.unwrap();
    for sort in struck.iter().chain(struck) {
        let method = if *sort == Sort::Method { Some("edit".into()) } else { None };
        let work = KeyWork { kind: Desk::KIND.name().into(), key: "a".into(), work: *sort, method };
        store_strike(&**database.reached.store(), "test", &Culprit { work, place: "here".to_owned() }).await;
    }

    let cluster = TestShards::new((), 1);
    cluster.assign(0).await.unwrap();
    let store = database.start(&cluster.shards()).await.unwrap();
    let witness = Witness {
        polls: Arc::clone(&store.cache.polls),
        sights: Arc::default(),
        desks: store.kind(Desk::KIND).unwrap(),
        client: store.client(),
    };
    store.serve(Methods::new().object::<Desk>().with(witness.clone())).unwrap();
    (witness, (store, cluster, folder))
}

const ALL_WORK: [Sort; 3] = [Sort::Method, Sort::Open, Sort::Live];

#[tokio::test]
async fn c9_methods_blocks_and_each_function_of_a_live_instance_are_known_as_work() {
    let (witness, _running) = start(&[], true).await;
    witness.client.to::<Desk>("a").edit(false).await.unwrap();
    witness.open("block").await.unwrap();
    witness.expect(&[("method", "edit", Some(Sort::Method)), ("block", "open", Some(Sort::Open))]).await;

    let live = || witness.client.live::<Session>("a");
    let socket = live().subscribe(());
    socket.send("hello").await;
    live().with(|desk| desk.model().0.look("with")).await.unwrap();
    witness.client.to::<Desk>("a").note().await.unwrap();
    witness.expect(&[("handler", "message", Some(Sort::Live))]).await;
    drop(socket);

    let functions = ["load", "save", "run", "connect", "with", "event", "disconnect"];
    witness.expect(&functions.map(|name| (name, name, Some(Sort::Live)))).await;
}

#[tokio::test]
async fn c9_the_drop_of_a_model_is_known_as_the_work_of_its_instance() {
    let (witness, _running) = start(&[], true).await;
    witness.client.live::<Session>("a").with(|_| ()).await.unwrap();
    let delete = async |desk: &mut Turn<Desk>| {
        desk.delete();
        Ok::<_, Error>(())
    };
    witness.desks.open("a", delete).await.unwrap();
    witness.expect(&[("clean-up", "clean-up", Some(Sort::Live))]).await;
}

#[tokio::test]
async fn c10_held_work_is_refused_without_a_line_in_the_log_and_other_keys_go_on() {
    let (witness, _running) = start(&ALL_WORK, true).await;
    let warnings = Warnings::collect();
    let live = || witness.client.live::<Session>("a");

    let called = witness.client.to::<Desk>("a").edit(false).timeout(Duration::from_secs(60)).await;
    for refused in [called, witness.open("block").await, live().with(|_| ()).await] {
        assert!(matches!(&refused, Err(Error::Overloaded(why)) if why.contains("is held")), "{refused:?}");
    }
    let mut socket = live().subscribe(());
    assert_eq!(socket.next().await, None);
    assert_eq!(socket.close().unwrap().code, 1013);

    assert_eq!(*lock(&witness.sights), Sights::new());
    assert_eq!(warnings.with(&["live object"]), 0);
    witness.desks.open("b", async |_| Ok::<_, Error>(())).await.unwrap();
    witness.desks.read("a").await.unwrap();
}

#[tokio::test]
async fn c10_messages_alarms_and_tasks_are_no_work_and_pass_a_hold_with_their_blocks_and_calls() {
    let (witness, _running) = start(&ALL_WORK, true).await;
    witness.client.to::<Desk>("a").plan().await.unwrap();
    let expected = [
        ("message", "note", None),
        ("alarm", "alarm", None),
        ("block of an alarm", "open", None),
        ("call of an alarm", "edit", None),
        ("task", "tidy", None),
        ("block of a task", "open", None),
    ];
    witness.expect(&expected).await;
}

#[tokio::test]
async fn c10_the_option_turns_holds_off() {
    let (witness, _running) = start(&ALL_WORK, false).await;
    witness.open("block").await.unwrap();
}
