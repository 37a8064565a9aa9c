//! Makes a message take effect once when its row is in another partition than its receiver.
//!
//! Within one partition, the receiver's commit deletes the message's row. Across partitions, no transaction can do
//! that. So the commit stores the message's id in the receiver's *inbox* instead, and the row is deleted afterwards.
//!
//! | Step | If the process crashes or the shard moves after it |
//! | --- | --- |
//! | The receiver's commit stores the id in its inbox. | The sender delivers it again. The id is found, and the method does not run. |
//! | The receiver's owner deletes the sender's row. | The next owner's sweep finds the id. |
//! | A sweep sees that the row is gone, and forgets the id. | Nothing is left. |
//!
//! The sweep must not forget an id while a delivery that has read the row can still commit:
//!
//! - A delivery in this process *pins* the id from before that read until its commit has ended.
//! - A delivery of an earlier owner is fenced.
//! - A later owner acquires the shard before it reads the row, which fences this owner's sweep.

use crate::batches::{Answers, Batches, Call};
use crate::messages::unavailable;
use crate::partitions::Partition;
use crate::request::Request;
use crate::{Error, ObjectId, Storage, StoreError, lock};
use futures::future::{join_all, try_join_all};
use leasehold_persistence::objects::ObjectStore;
use leasehold_persistence::objects::effects::Effects;
use leasehold_persistence::objects::inbox::Received;
use leasehold_persistence::objects::messages::{Message, MessageId, Note};
use leasehold_persistence::queue::KeyHash;
use leasehold_shards::Lease;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SWEEP_EVERY: Duration = Duration::from_secs(1);
const SWEPT_AT_ONCE: u32 = 2048;
/// How long a sweep waits for a sender's partition to confirm that rows are gone.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

impl Call for Received {
    type Answer = bool;

    fn key(&self) -> KeyHash {
        self.id.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, bool> {
        Box::pin(async { store.inbox()?.contains(namespace, calls).await })
    }
}

/// Asks the sender's partition whether the row of a message is deleted.
struct IsGone(MessageId);

impl Call for IsGone {
    type Answer = bool;

    fn key(&self) -> KeyHash {
        self.0.cast_unsigned()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, bool> {
        let ids = Vec::from_iter(calls.iter().map(|it| it.0));
        Box::pin(async move { store.inbox()?.confirm_gone(namespace, &ids).await })
    }
}

/// A message that is being delivered.
#[derive(Debug, Clone)]
pub enum Incoming {
    /// Its row is in the receiver's partition.
    Local(MessageId),
    /// Its row is in another partition. Its id is pinned for as long as this value lives.
    Foreign(Arc<Received>),
}

impl Incoming {
    /// The message's id.
    #[must_use]
    pub fn id(&self) -> MessageId {
        match self {
            Self::Local(id) => *id,
            Self::Foreign(received) => received.id,
        }
    }

    /// Adds the message to those that a commit consumes.
    pub fn add_to(&self, effects: &mut Effects) {
        match self {
            Self::Local(id) => effects.consumes.push(*id),
            Self::Foreign(received) => effects.receives.push(Arc::clone(received)),
        }
    }
}

pub(super) struct Inbox {
    lookups: Batches<Received>,
    confirmations: Batches<IsGone>,
    pins: Mutex<BTreeMap<Received, Weak<Received>>>,
    /// The shards whose inboxes may have ids. A shard with pins is added when they are dropped.
    unswept: Mutex<BTreeSet<u32>>,
}

impl Inbox {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        Self {
            lookups: Batches::start(store, namespace),
            confirmations: Batches::start(store, namespace),
            pins: Mutex::default(),
            unswept: Mutex::default(),
        }
    }

    pub fn sweep_soon(&self, shard: u32) {
        lock(&self.unswept).insert(shard);
    }

    fn pin(&self, message: Received) -> Arc<Received> {
        let mut pins = lock(&self.pins);
        let pin = pins.get(&message).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(message));
        pins.insert(message, Arc::downgrade(&pin));
        pin
    }

    fn is_pinned(&self, message: &Received) -> bool {
        lock(&self.pins).get(message).is_some_and(|pin| pin.strong_count() > 0)
    }

    /// Takes the shards that need a sweep, among those that `is_wanted` selects.
    fn take_unswept(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut unswept = lock(&self.unswept);
        for (message, _) in lock(&self.pins).extract_if(.., |_, pin| pin.strong_count() == 0) {
            unswept.insert(message.shard);
        }
        unswept.extract_if(.., |shard| is_wanted(*shard)).collect()
    }
}

impl Storage {
    /// Reads a message to `receiver`, and up to `successors` messages that follow it from the same sender.
    ///
    /// `message` is the sender's shard and the message's id. The result is empty if it has taken effect, or is
    /// cancelled.
    ///
    /// A `copy` takes the place of the read, with two exceptions. If the row is in another partition, only a read after the
    /// pin keeps the message from taking effect twice. And a message from before the lease may have got crash marks.
    ///
    /// # Errors
    /// The sender must deliver the message again. That also holds for [`acknowledge`](Self::acknowledge).
    pub async fn receive(
        self: &Arc<Self>,
        receiver: (&Lease, &ObjectId),
        message: (u32, MessageId),
        copy: Option<Box<Message>>,
        successors: u32,
    ) -> Result<Vec<(Incoming, Message)>, Error> {
        let (lease, object) = receiver;
        let (sender_shard, id) = message;
        let is_foreign = self.partition_of(sender_shard) != self.partition_of(lease.shard());
        if is_foreign {
            // Acquiring the shard first fences the sweep of an earlier owner.
            Request::new(self, lease, object, 0, self.deadline())?.fence().await?;
        }

        let received = |id| Received { shard: lease.shard(), id, sender_shard };
        let incoming =
            |id| if is_foreign { Incoming::Foreign(self.inbox.pin(received(id))) } else { Incoming::Local(id) };
        let first = incoming(id);

        let message = async {
            match copy {
                Some(copy) if !is_foreign && copy.due >= self.held_since_ms(lease) => Ok(Some(*copy)),
                Some(_) | None => self.message(sender_shard, id).await,
            }
        };
        let is_in_inbox = async {
            let look_up = || self.inbox.lookups.call(lease.shard(), received(id), Some(lease), self.deadline());
            Ok(is_foreign && look_up().await.map_err(unavailable)?)
        };
        let next = async {
            match successors {
                0 => Ok(Vec::new()),
                most => Box::pin(self.successors(sender_shard, id, most, incoming)).await,
            }
        };
        let (message, next, is_in_inbox) = tokio::try_join!(message, next, is_in_inbox)?;

        match message.filter(|it| it.pair.to == *object) {
            Some(_) if is_in_inbox => self.acknowledge(&[first]).await.map(|()| Vec::new()),
            Some(message) => Ok([(first, message)].into_iter().chain(next).collect()),
            None => Ok(Vec::new()),
        }
    }

    /// Deletes the rows of those `messages` that are in other partitions, once the commit that consumes them is stored.
    pub async fn acknowledge(&self, messages: &[Incoming]) -> Result<(), Error> {
        let mut deletions = Vec::new();
        for message in messages {
            if let Incoming::Foreign(it) = message {
                deletions.push(self.note(it.sender_shard, it.id, Note::Discard));
            }
        }

        if try_join_all(deletions).await?.contains(&false) {
            return Err(Error::Overloaded("it has taken effect, and its row is locked or gone".to_owned()));
        }
        Ok(())
    }

    /// Keeps forgetting the ids in the inboxes of `partition` whose rows are gone. It does not return.
    pub(super) async fn sweep_inbox(self: &Arc<Self>, partition: &Partition) {
        loop {
            sleep(SWEEP_EVERY).await;
            let mut shards = self.inbox.take_unswept(|shard| self.partition_of(shard) == partition.number);
            // Skip the shards that are not served now. Each is swept once it is served again.
            shards.retain(|shard| self.served(*shard).is_some());
            if shards.is_empty() {
                continue;
            }

            let mut next = Some(Received::default());
            let mut silent = BTreeSet::new();
            while let Some(after) = next {
                match self.sweep_page(partition, &shards, after, &mut silent).await {
                    Ok(last) => next = last,
                    Err(error) => {
                        tracing::debug!(partition = partition.number, %error, "the inbox cannot be swept; trying again");
                        lock(&self.inbox.unswept).extend(&shards);
                        break;
                    }
                }
            }
        }
    }

    /// Sweeps one page of ids. Returns its last id if the page is full, so that more may follow.
    ///
    /// `silent` collects the senders' partitions that have not answered. The rest of the sweep does not wait for them
    /// again.
    async fn sweep_page(
        self: &Arc<Self>,
        partition: &Partition,
        shards: &[u32],
        after: Received,
        silent: &mut BTreeSet<Option<u32>>,
    ) -> Result<Option<Received>, StoreError> {
        let inbox = partition.store.inbox()?;
        let mut page = inbox.list(&self.namespace, shards, after, SWEPT_AT_ONCE).await?;
        let last = page.get(SWEPT_AT_ONCE as usize - 1).copied();
        lock(&self.inbox.unswept).extend(page.iter().map(|it| it.shard));

        page.retain(|it| !silent.contains(&self.partition_of(it.sender_shard)));
        let deadline = Instant::now() + CONFIRM_WITHIN;
        let confirm = |it: &Received| self.inbox.confirmations.call(it.sender_shard, IsGone(it.id), None, deadline);
        let answers = join_all(page.iter().map(confirm)).await;

        let mut forgotten = Vec::new();
        for (message, is_gone) in page.iter().zip(answers) {
            if is_gone.is_err() {
                silent.insert(self.partition_of(message.sender_shard));
            }
            // Check the pin first, and read the fence afterwards. A commit that got no answer may still be applied, but
            // it retires its fence before it drops its pin. So if the pin is gone, the fence that is read here is a
            // newer one, and that commit cannot be applied any more.
            if is_gone == Ok(true)
                && !self.inbox.is_pinned(message)
                && let Some(fence) = self.served(message.shard).and_then(|lease| self.shard(&lease).fence())
            {
                forgotten.push((fence, message.id));
            }
        }

        if !forgotten.is_empty() {
            inbox.forget(&self.namespace, &Vec::from_iter(&forgotten)).await?;
        }
        Ok(last)
    }
}
