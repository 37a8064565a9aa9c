//! The service's handle to the objects of one kind.

use crate::cache::{Cache, InUse};
use crate::codec::Codec;
use crate::figures::Tally;
use crate::methods::outcome::evidence_of;
use crate::methods::{Returned, migration};
use crate::metrics::TurnCounters;
use crate::turn::{Base, Current, while_served};
use crate::{CodecError, Encoded, Error, KindOptions, MethodError, State, Turn, alarm, format, limits, watch};
use futures::{FutureExt, Stream};
use leasehold_objects_calls::BLOCK_STEP;
use leasehold_objects_storage::{AnyShards, Due, ObjectId, system_time};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::SystemTime;

/// How a block has ended. From the outside in, the errors are a panic, Leasehold's error, and the block's own.
type BlockEnd<R, E> = std::thread::Result<Result<Result<R, E>, Error>>;

/// A kind of object that this process has declared, with what all its objects share.
pub(crate) struct Declared {
    /// The type of its state.
    pub state: TypeId,
    name: Arc<str>,
    pub cache: Arc<Cache>,
    pub codec: Codec,
    pub turns: TurnCounters,
    blocks: Arc<Tally>,
    /// The method that stores an object in its migrated form.
    pub store_migration: fn(Base) -> Returned,
    /// Says whether a state needs that method.
    pub needs_migration: fn(&Codec, &Encoded) -> Result<bool, CodecError>,
    has_callback: AtomicBool,
    callback_warning: Once,
}

impl Declared {
    pub fn new<T: State>(cache: &Arc<Cache>, name: &str, options: KindOptions) -> Self {
        let name: Arc<str> = Arc::from(name);
        Self {
            state: TypeId::of::<T>(),
            turns: cache.metrics.turns(&name),
            blocks: cache.figures.tally(&name, BLOCK_STEP),
            name,
            codec: Codec::new(options),
            cache: Arc::clone(cache),
            store_migration: migration::store::<T>,
            needs_migration: migration::is_needed::<T>,
            has_callback: false.into(),
            callback_warning: Once::new(),
        }
    }

    /// Warns once if the kind has no callback for alarms. It is called when a turn sets an alarm.
    pub fn expect_callback(&self) {
        if !self.has_callback.load(Ordering::Relaxed) {
            self.callback_warning.call_once(|| {
                tracing::warn!(kind = &*self.name, "an alarm is set, but will not run until its kind has an on_alarm");
            });
        }
    }

    /// The object of `key`, if its shard is served here.
    pub fn find(&self, shards: &AnyShards, key: &str, idempotency_key: Option<&str>) -> Result<InUse, Error> {
        let id = ObjectId { kind: self.name.clone(), key: key.into() };
        limits::check_keys(&id, idempotency_key)?;
        let lease = shards.check(shards.shard_of(key))?;
        Ok(self.cache.object(&lease, &id))
    }
}

/// The objects of one kind. Cheap to clone; use it as your web framework's state.
///
/// A key has 1 to 1,024 bytes and no NUL character.
pub struct Objects<T> {
    shards: AnyShards,
    kind: Arc<Declared>,
    state: PhantomData<fn() -> T>,
}

impl<T: State> Objects<T> {
    pub(crate) fn new(shards: &AnyShards, kind: Arc<Declared>) -> Self {
        Self { shards: shards.clone(), kind, state: PhantomData }
    }

    /// Runs `block` as the next turn of `key`. If it returns `Ok`, its changes are stored before this returns.
    ///
    /// The block may wait for other services. It must not open an object, and must not wait for a task that opens one.
    /// The block is cancelled when the lease ends, or when a hand-over of the shard has used half of its grace period.
    ///
    /// # Errors
    /// The block's error, after which memory and row are unchanged, or any [`Error`].
    pub async fn open<R, E: From<Error>>(
        &self,
        key: &str,
        block: impl AsyncFnOnce(&mut Turn<T>) -> Result<R, E>,
    ) -> Result<R, E> {
        let turn = async {
            let mut turn = Current::wait(&self.shards, &self.kind, key, None).await?;
            let value = match turn.run(block).await? {
                Ok(value) => value,
                Err(own) => return Ok(Err(own)),
            };
            turn.commit(None).await?;
            Ok(Ok(value))
        };
        self.counted(key, AssertUnwindSafe(turn).catch_unwind().await)
    }

    /// Like [`open`](Self::open), but also stores the block's value for a day. A later turn with the same
    /// `idempotency_key` returns that value, and does not run its block. The value may have up to 1 MiB, and the
    /// idempotency key 1 to 256 bytes.
    ///
    /// # Errors
    /// As [`open`](Self::open). A block that fails stores no result. [`Error::InvalidArgument`] if the key is the
    /// request's `Idempotency-Key`, and was used for another HTTP method or path.
    pub async fn once<R, E>(
        &self,
        key: &str,
        idempotency_key: &str,
        block: impl AsyncFnOnce(&mut Turn<T>) -> Result<R, E>,
    ) -> Result<R, E>
    where
        R: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        let turn = async {
            let mut turn = Current::wait(&self.shards, &self.kind, key, Some(idempotency_key)).await?;
            let result = match turn.repeated.clone() {
                Some(stored) => stored,
                None => match turn.run(block).await? {
                    Ok(value) => format::encode(&value).map_err(|why| turn.object.invalid("result", why))?,
                    Err(own) => return Ok(Err(own)),
                },
            };

            // The first caller gets the decoded result too, so that a retry returns exactly the same value.
            let value = serde_json::from_str(&result)
                .map_err(|why| turn.object.invalid("result: it cannot be decoded", why))?;
            if turn.repeated.is_none() {
                turn.commit(Some((idempotency_key.into(), result))).await?;
            }
            Ok(Ok(value))
        };
        self.counted(key, AssertUnwindSafe(turn).catch_unwind().await)
    }

    /// Counts the end of a block for the operator's page, and passes it on.
    ///
    /// Nothing can be known about the block's own error, whose type has no bounds. It counts as a rejection, so that a
    /// route which answers 404 from its block does not seem to fail.
    fn counted<R, E: From<Error>>(&self, key: &str, ended: BlockEnd<R, E>) -> Result<R, E> {
        // A block of an alarm is left out, because the alarm is shown itself.
        if !alarm::is_in_alarm() {
            let blocks = &self.kind.blocks;
            match &ended {
                Ok(Ok(Ok(_))) => blocks.succeed(),
                Ok(Ok(Err(_))) => blocks.reject(),
                Ok(Err(error)) => blocks.count_error(key, error),
                Err(panic) => blocks.fail(key, || evidence_of(&MethodError::panic(&**panic))),
            }
        }
        ended.unwrap_or_else(|panic| resume_unwind(panic))?
    }

    /// Returns a copy of the committed state. It does not wait for a running block. It waits for the database only if
    /// the object is not in memory, or has a commit under way.
    ///
    /// # Errors
    /// The key is invalid or not served here, or its row cannot be loaded or decoded.
    pub async fn read(&self, key: &str) -> Result<T, Error> {
        let object = self.kind.find(&self.shards, key, None)?;
        object.lease.add_cost(1);
        let row = while_served(&self.shards, &object.lease, object.read()).await?;
        object.decode(&self.kind.codec, &row)
    }

    /// The committed state, now and after each commit. The stream skips states if it is read slowly, and ends when the shard
    /// begins to leave.
    ///
    /// # Errors
    /// As [`read`](Self::read). The stream ends after an error.
    pub async fn watch(
        &self,
        key: &str,
    ) -> Result<impl Stream<Item = Result<T, Error>> + Send + Unpin + use<T>, Error> {
        let kind = Arc::clone(&self.kind);
        Ok(watch::follow(self.loaded(key).await?, move |object, row| object.decode(&kind.codec, row)))
    }

    /// Like [`watch`](Self::watch), but each state is decoded only once, and shared by all watchers that use this
    /// method.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub async fn watch_shared(
        &self,
        key: &str,
    ) -> Result<impl Stream<Item = Result<Arc<T>, Error>> + Send + Unpin + use<T>, Error>
    where
        T: Sync,
    {
        let object = self.loaded(key).await?;
        let shared = object.shared_state();
        let kind = Arc::clone(&self.kind);
        Ok(watch::follow(object, move |object, row| shared.of(row, || object.decode(&kind.codec, row))))
    }

    /// Like [`watch`](Self::watch), with each state as it is stored. Nothing is decoded or copied.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub async fn watch_encoded(
        &self,
        key: &str,
    ) -> Result<impl Stream<Item = Result<Encoded, Error>> + Send + Unpin + use<T>, Error> {
        Ok(watch::follow(self.loaded(key).await?, |object, row| match &row.state {
            Some(state) => Ok(state.clone()),
            None => T::initial().encode().map_err(|why| object.invalid("state: it cannot be encoded", why)),
        }))
    }

    async fn loaded(&self, key: &str) -> Result<InUse, Error> {
        let object = self.kind.find(&self.shards, key, None)?;
        while_served(&self.shards, &object.lease, object.row()).await?;
        Ok(object)
    }

    /// Sets the callback for this kind's alarms. It is called with the key of each due alarm, at least once, and
    /// outside a turn. At most `max_alarms` calls run at a time, and `max_alarms` must be 1 to 4,096. A call is
    /// cancelled when the lease ends, or when a hand-over of the shard has used half of its grace period.
    ///
    /// If the callback returns `Ok`, the alarm is cleared, unless a turn has set it again meanwhile. If the callback
    /// fails or panics, it is called again after 1 s. That pause doubles with each failure, up to 5 minutes.
    ///
    /// An alarm whose callback keeps crashing its process is stopped, until an operator runs `shard-manager objects
    /// retry`.
    ///
    /// # Errors
    /// `max_alarms` is out of range, or this kind has a callback already.
    pub fn on_alarm<F, E>(
        &self,
        max_alarms: u32,
        callback: impl Fn(Self, String) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let objects = self.clone();
        let callback = Arc::new(callback);
        let alarms = self.kind.cache.storage.alarms(&self.kind.name, max_alarms, move |due: Due| {
            let own = objects.clone();
            let callback = Arc::clone(&callback);
            let key = due.id.key.to_string();
            let call = async move { callback(own, key).await.map_err(|error| format!("{error:#}")) };
            tokio::spawn(alarm::run(Arc::clone(&objects.kind.cache), due, call.boxed()));
        })?;

        if self.kind.has_callback.swap(true, Ordering::Relaxed) {
            return Err(Error::InvalidField(format!("on_alarm: {} has a callback already", self.kind.name)));
        }
        tokio::spawn(futures::future::select(alarms.boxed(), self.shards.left().boxed()));
        Ok(())
    }

    /// The current time on the clock that decides when alarms are due. That is this machine's clock, unless the testkit
    /// has moved it.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        system_time(self.kind.cache.storage.now_ms())
    }
}

impl<T> Clone for Objects<T> {
    fn clone(&self) -> Self {
        Self { shards: self.shards.clone(), kind: Arc::clone(&self.kind), state: PhantomData }
    }
}

impl<T> fmt::Debug for Objects<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Objects").field(&self.kind.name).finish()
    }
}
