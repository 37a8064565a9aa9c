//! N7 as a seeded property, and the options of a document. `SEEDS=N` tries more seeds.

use super::{SECOND, Warnings, close_code};
use crate::testkit::TestService;
use crate::{
    Connection, Effects, Error, Instance, Live, LiveDocument, Loading, MethodResult, Page, Payload, Service,
    Subscription, live, lock, object, updates,
};
use futures::{FutureExt, StreamExt};
use leasehold_persistence::objects::Health;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

const PART_BYTES: usize = 512 << 10;
const UPDATE_SIZES: [usize; 12] =
    [1, 1, 1, 100, 100, 100, 20_000, 20_000, PART_BYTES - 4, PART_BYTES - 3, 2_200_000, 4_300_000];
const SNAPSHOT_SIZES: [usize; 3] = [1, 600_000, 1_100_000];
const STEPS: u32 = 160;
/// Time is paused, so a sleep ends only when nothing else can run.
const MOMENT: Duration = Duration::from_millis(1);

/// Its period is a prime, so that no two parts of a piece are equal.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| Vec::from_iter(0..251).repeat(20_000));

/// A document is the ids of its updates.
type Ids = Vec<u8>;

/// All updates and snapshots of one run. The first byte of each is its id.
struct Pieces {
    made: Vec<(Vec<u8>, Ids)>,
    chance: StdRng,
}

impl Pieces {
    fn make(&mut self, sizes: &[usize], snapshot_of: Option<Ids>) -> Vec<u8> {
        let id = u8::try_from(self.made.len()).unwrap();
        let size = *sizes.choose(&mut self.chance).unwrap();
        let piece = [&[id], &NOISE[usize::from(id)..][..size - 1]].concat();
        self.made.push((piece.clone(), snapshot_of.unwrap_or_else(|| vec![id])));
        piece
    }

    fn ids_in(&self, piece: &[u8]) -> Ids {
        let (made, ids) = &self.made[usize::from(piece[0])];
        assert!(piece == made, "piece {} has changed", piece[0]);
        ids.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Paper;

#[object(live = Editor)]
impl Paper {}

/// Each of its messages is the whole document.
struct Editor {
    ids: Ids,
    pieces: Arc<Mutex<Pieces>>,
}

#[live(document)]
impl Live for Editor {
    type Object = Paper;

    async fn load(_: &Paper, _: &mut Effects<Paper>, loading: &mut Loading) -> MethodResult<Self> {
        Ok(Self { ids: Ids::new(), pieces: Arc::clone(&*loading.shared::<Arc<Mutex<Pieces>>>()?) })
    }

    async fn connect(editor: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        connection.send(editor.model().ids.clone());
        Ok(())
    }

    async fn message(editor: &Instance<Self>, _: &Connection<()>, update: Payload) -> MethodResult {
        editor.model().apply(update.as_bytes())?;
        editor.store(update.as_bytes());
        editor.broadcast(editor.model().ids.clone());
        Ok(())
    }
}

impl LiveDocument for Editor {
    fn apply(&mut self, update: &[u8]) -> MethodResult {
        self.ids.extend(lock(&self.pieces).ids_in(update));
        Ok(())
    }

    fn snapshot(&mut self) -> MethodResult<Vec<u8>> {
        Ok(lock(&self.pieces).make(&SNAPSHOT_SIZES, Some(self.ids.clone())))
    }

    fn is_complete(&mut self) -> bool {
        true
    }
}

/// A client and a reader. Each commit and each page of the reader waits for a step of its own.
struct Run {
    test: TestService,
    pieces: Arc<Mutex<Pieces>>,
    heard: RefCell<Ids>,
    page_allowed: Notify,
    is_over: Cell<bool>,
}

impl Run {
    async fn start(seed: u64) -> Self {
        let pieces = Arc::new(Mutex::new(Pieces { made: Vec::new(), chance: StdRng::seed_from_u64(seed) }));
        let test = Service::new("test").object::<Paper>().with(Arc::clone(&pieces)).test().await.unwrap();
        Self { test, pieces, heard: RefCell::default(), page_allowed: Notify::new(), is_over: Cell::new(false) }
    }

    fn draw(&self, bound: usize) -> usize {
        lock(&self.pieces).chance.random_range(0..bound)
    }

    fn hear(&self, ids: &Payload) {
        let before = self.heard.replace(ids.as_bytes().to_vec());
        assert!(ids.as_bytes().starts_with(&before), "something that was heard is lost");
    }

    async fn connect(&self) -> Subscription {
        sleep(MOMENT).await;
        self.test.rows.set_health(Health::Slow);
        let mut client = self.test.connect::<Editor>("a", ());
        self.hear(&client.next().await.expect("the load has failed"));
        client
    }

    async fn interrupt(&self, mut client: Subscription, is_kill: bool) -> Subscription {
        let cluster = self.test.cluster();
        let leave = async {
            if is_kill {
                cluster.lose(0).await;
            } else {
                cluster.revoke(0).await;
            }
        };
        let listen = async {
            sleep(MOMENT).await;
            self.test.rows.set_health(Health::Well);
            while let Some(ids) = client.next().await {
                self.hear(&ids);
            }
        };
        tokio::join!(leave, listen);

        cluster.assign(0).await.unwrap();
        self.connect().await
    }

    /// The commit that waits is woken first, so it runs before the task that holds back the next one.
    fn let_one_commit_pass(&self) {
        let rows = Arc::clone(&self.test.rows);
        rows.set_health(Health::Well);
        tokio::spawn(async move { rows.set_health(Health::Slow) });
    }

    async fn edit(&self) -> Subscription {
        let mut client = self.connect().await;
        for _ in 0..STEPS {
            match self.draw(100) {
                0..20 => {
                    // The update is left out if the instance takes no input.
                    let update = lock(&self.pieces).make(&UPDATE_SIZES, None);
                    client.send(update).now_or_never();
                }
                20..60 => self.let_one_commit_pass(),
                60..94 => self.page_allowed.notify_one(),
                percent => client = self.interrupt(client, percent < 98).await,
            }

            sleep(MOMENT).await;
            while let Some(Some(ids)) = client.next().now_or_never() {
                self.hear(&ids);
            }
        }

        self.is_over.set(true);
        self.page_allowed.notify_one();
        client
    }

    fn ids_in(&self, updates: &[Vec<u8>]) -> Ids {
        updates.iter().flat_map(|update| lock(&self.pieces).ids_in(update)).collect()
    }

    /// Reads as `Remote::updates` does, but in short pages.
    async fn keep_reading(&self) -> Vec<Ids> {
        let log = &self.test.to::<Paper>("a").log(updates::LOG);
        let short_page = |page| async move {
            if !self.is_over.get() {
                self.page_allowed.notified().await;
            }
            log.page(Page::at_most(page, 1 + u32::from(self.draw(2) == 1))).await
        };

        let mut reads = Vec::new();
        while !self.is_over.get() {
            let heard = self.heard.borrow().clone();
            let ids = match updates::read_from_anywhere(short_page).await {
                Err(Error::Overloaded(_)) => continue,
                updates => self.ids_in(&updates.unwrap()),
            };
            assert!(ids.starts_with(&heard), "a read lacks something that was heard before it");
            reads.push(ids);
        }
        reads
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Marks {
    part: usize,
    more: bool,
    snapshot: bool,
}

fn check_no_garbage(entries: &[(u64, Marks)]) {
    let mut place = 0;
    for (at, (number, entry)) in entries.iter().enumerate() {
        assert_eq!(entry.part, place, "entry {number} is in or after an abandoned batch");
        assert!(!entry.snapshot || at == place, "the snapshot at {number} has left entries before it");
        place = if entry.more { place + 1 } else { 0 };
    }
    assert_eq!(place, 0, "the last batch is abandoned");
}

#[tokio::test(start_paused = true)]
async fn loads_and_reads_give_whole_documents_through_kills_and_moves() {
    for seed in 0..std::env::var("SEEDS").map_or(3, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        let run = Run::start(seed).await;
        let (client, reads) = tokio::join!(run.edit(), run.keep_reading());

        let _client = run.interrupt(client, true).await;
        run.test.rows.set_health(Health::Well);
        sleep(SECOND).await;

        let paper = run.test.to::<Paper>("a");
        let document = run.ids_in(&paper.updates().await.unwrap());
        assert_eq!(document, *run.heard.borrow());
        assert!(document.is_sorted_by(|a, b| a < b), "an update is there twice, or out of order");
        assert!(reads.iter().all(|ids| document.starts_with(ids)), "a read has something that the document never had");
        check_no_garbage(&paper.log(updates::LOG).all().await.unwrap());
    }
}

/// One typed character is an update of about this size in Yjs.
const KEYSTROKE: [u8; 25] = [0; 25];

#[derive(Default, Serialize, Deserialize)]
struct Essay;

#[object(live = Steady)]
impl Essay {}

/// A document whose edits leave its snapshot at `size` bytes.
#[derive(Default)]
struct Steady {
    size: usize,
}

#[live(document)]
impl Live for Steady {
    type Object = Essay;
}

impl LiveDocument for Steady {
    fn apply(&mut self, _: &[u8]) -> MethodResult {
        Ok(())
    }

    fn snapshot(&mut self) -> MethodResult<Vec<u8>> {
        Ok(vec![0; self.size])
    }

    fn is_complete(&mut self) -> bool {
        true
    }
}

async fn store_essay(size: usize) -> TestService {
    let test = Service::new("test").object::<Essay>().test().await.unwrap();
    let fill = move |essay: &Instance<Steady>| {
        essay.model().size = size;
        essay.store(vec![0; size]);
    };
    test.client().live::<Steady>("a").with(fill).await.unwrap();
    test
}

async fn save_keystrokes(test: &TestService, count: usize) {
    let store = move |essay: &Instance<Steady>| {
        for _ in 0..count {
            essay.store(KEYSTROKE);
        }
    };
    test.client().live::<Steady>("a").with(store).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn small_updates_that_share_saves_write_less_than_8_times_their_bytes() {
    for size in [4000, 40_000, 400_000] {
        let test = store_essay(size).await;
        let log = test.to::<Essay>("a").log::<Value>(updates::LOG);

        // The count omits the essay's own entry, and each save that its snapshot replaces at once.
        let mut last = 1;
        let mut written = 0;
        for _ in 0..300 {
            save_keystrokes(&test, 50).await;
            sleep(MOMENT).await;
            for (number, entry) in log.page(Page::first(100).after(last)).await.unwrap() {
                last = number;
                written += entry.to_string().len();
            }
        }

        let typed = 300 * 50 * KEYSTROKE.len();
        assert!((typed..8 * typed).contains(&written), "{typed} bytes have written {written} at a size of {size}");
    }
}

#[tokio::test(start_paused = true)]
async fn small_updates_with_a_save_each_leave_at_most_one_entry_for_400_bytes_of_the_document() {
    let test = store_essay(40_000).await;
    for _ in 0..300 {
        save_keystrokes(&test, 1).await;
    }

    let entries = test.to::<Essay>("a").log::<Value>(updates::LOG).all().await.unwrap();
    assert!(entries.len() <= 100, "the log has {} entries", entries.len());
}

/// Defines a kind whose model stores each message, with these options.
macro_rules! storing_model {
    ($kind:ident, $model:ident, $($options:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $kind;

        #[object(live = $model)]
        impl $kind {}

        #[derive(Default)]
        struct $model;

        #[live($($options)*)]
        impl Live for $model {
            type Object = $kind;

            async fn message(instance: &Instance<Self>, _: &Connection<()>, update: Payload) -> MethodResult {
                instance.store(update.as_bytes());
                Ok(())
            }
        }

        impl LiveDocument for $model {
            fn apply(&mut self, _: &[u8]) -> MethodResult {
                Ok(())
            }

            fn snapshot(&mut self) -> MethodResult<Vec<u8>> {
                Ok(Vec::new())
            }
        }
    };
}

storing_model!(Card, Limited, max_message_bytes = 1, document);
storing_model!(Sheet, Unmarked, max_message_bytes = 2);

#[tokio::test(start_paused = true)]
async fn a_limit_of_messages_holds_although_document_comes_after_it() {
    let test = Service::new("test").object::<Card>().test().await.unwrap();
    let mut client = test.connect::<Limited>("a", ());
    client.send("ab").await;
    assert_eq!(close_code(&mut client).await, 1009);
}

#[tokio::test(start_paused = true)]
async fn store_without_the_option_document_fails_and_names_it() {
    let warnings = Warnings::collect();
    let test = Service::new("test").object::<Sheet>().test().await.unwrap();
    let mut client = test.connect::<Unmarked>("a", ());
    client.send("ab").await;
    assert_eq!(close_code(&mut client).await, 1011);
    assert_eq!(warnings.with(&["#[live(document)]"]), 1);
}
