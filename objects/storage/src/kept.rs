//! Keeps the messages that their receivers have rejected, so that an operator can retry or drop them (A4).
//!
//! The commit that takes such a message out of its queue stores two memos in the receiver's shard. One describes the
//! message, and the other has its arguments, so that a list need not read those. Both have the same id:
//! `RECEIVER:MESSAGE:SENDER`, with the fingerprints of the two objects.

use crate::memos::fingerprint;
use crate::messages::unavailable;
use crate::{Error, ObjectId, Storage};
use leasehold_persistence::objects::memos::{Action, MemoChange, Sort};
use leasehold_persistence::objects::messages::{Message, MessageId};
use leasehold_shards::Lease;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// How long a rejected message is kept.
const KEPT_MS: i64 = 30 * 24 * 3600 * 1000;
/// The most bytes that are kept of a rejection's code, and of its text.
const MAX_REASON_BYTES: usize = 1000;

/// A message or a timer that its receiver has rejected. Its JSON is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMessage {
    /// The id that it had in its queue.
    pub id: MessageId,
    from_kind: Arc<str>,
    from_key: Arc<str>,
    to_kind: Arc<str>,
    to_key: Arc<str>,
    /// The method to run.
    pub method: Arc<str>,
    /// The time of a timer. For a message, when it was sent.
    pub due: i64,
    /// Whether it is a timer.
    pub is_timer: bool,
    /// The name of a timer.
    pub name: Option<Arc<str>>,
    /// The rejection's code.
    pub code: String,
    /// The rejection's text.
    pub reason: String,
    /// When it was rejected.
    pub rejected_ms: i64,
    /// Orders the rejections of one process within a millisecond.
    number: u64,
}

impl KeptMessage {
    /// What is kept of `message`, which was rejected at the time `now_ms`.
    #[must_use]
    pub fn new(id: MessageId, message: &Message, code: &str, reason: &str, now_ms: i64) -> Self {
        static REJECTIONS: AtomicU64 = AtomicU64::new(0);
        let start = |text: &str| text[..text.floor_char_boundary(MAX_REASON_BYTES)].to_owned();

        let Message { pair, method, due, is_timer, name, .. } = message.clone();
        Self {
            id,
            from_kind: pair.from.kind,
            from_key: pair.from.key,
            to_kind: pair.to.kind,
            to_key: pair.to.key,
            method,
            due,
            is_timer,
            name,
            code: start(code),
            reason: start(reason),
            rejected_ms: now_ms,
            number: REJECTIONS.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Reads the values of memos, and puts the messages in the order of their rejections.
    ///
    /// # Errors
    /// A memo is damaged.
    pub fn read_all(memos: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<Self>, Error> {
        let mut all = memos.into_iter().map(|json| Self::read(json.as_ref())).collect::<Result<Vec<_>, _>>()?;
        all.sort_by_key(|it| (it.rejected_ms, it.number));
        Ok(all)
    }

    fn read(json: &str) -> Result<Self, Error> {
        serde_json::from_str(json).map_err(|why| Error::InvalidState(format!("a kept message cannot be read: {why}")))
    }

    /// The object that has sent it.
    #[must_use]
    pub fn sender(&self) -> ObjectId {
        ObjectId { kind: self.from_kind.clone(), key: self.from_key.clone() }
    }

    /// The object that has rejected it.
    #[must_use]
    pub fn receiver(&self) -> ObjectId {
        ObjectId { kind: self.to_kind.clone(), key: self.to_key.clone() }
    }

    /// When it expires.
    #[must_use]
    pub const fn until_ms(&self) -> i64 {
        self.rejected_ms.saturating_add(KEPT_MS)
    }

    /// The id of its memos.
    #[must_use]
    pub fn memo_id(&self) -> Arc<str> {
        (fingerprint(&self.receiver()) + &Self::memo_id_end(self.id, &self.sender())).into()
    }

    /// How the id of its memos ends, for the message `id` of `sender`.
    #[must_use]
    pub fn memo_id_end(id: MessageId, sender: &ObjectId) -> String {
        format!(":{id}:{}", fingerprint(sender))
    }

    /// What the ids of memos contain if `object` has sent or rejected their message.
    #[must_use]
    pub fn memo_id_part(object: &ObjectId) -> String {
        fingerprint(object)
    }

    /// What a commit of the receiver must store to keep the message.
    #[must_use]
    pub fn keeping(&self, args: Arc<str>) -> [MemoChange; 2] {
        let json = serde_json::to_string(self).expect("it has only numbers and text").into();
        self.changes(Action::Put { json, kept_ms: KEPT_MS }, Action::Put { json: args, kept_ms: KEPT_MS })
    }

    /// What a commit of the receiver must store to remove the message. Only one such commit succeeds.
    #[must_use]
    pub fn removal(&self) -> [MemoChange; 2] {
        self.changes(Action::Take, Action::Remove)
    }

    fn changes(&self, of_message: Action, of_arguments: Action) -> [MemoChange; 2] {
        let id = self.memo_id();
        [
            MemoChange { sort: Sort::KeptMessage, id: id.clone(), action: of_message },
            MemoChange { sort: Sort::KeptArguments, id, action: of_arguments },
        ]
    }
}

/// Each of these methods makes one attempt.
impl Storage {
    /// The message `id` that `receiver` has rejected, with its arguments, if it is kept.
    pub async fn kept_message(
        self: &Arc<Self>,
        lease: &Lease,
        receiver: &ObjectId,
        id: MessageId,
    ) -> Result<Option<(KeptMessage, Arc<str>)>, Error> {
        let prefix = format!("{}:{id}:", fingerprint(receiver));
        let Some(message) = self.memo(lease, receiver, Sort::KeptMessage, &prefix).await? else { return Ok(None) };
        // The two memos expire together, and the sweep may have removed only one of them yet.
        let Some(args) = self.memo(lease, receiver, Sort::KeptArguments, &prefix).await? else { return Ok(None) };
        Ok(Some((KeptMessage::read(&message.json)?, args.json)))
    }

    /// One of the kept messages in the shards that this process serves, with the lease of its shard.
    pub async fn any_kept_message(&self) -> Result<Option<(Lease, KeptMessage)>, Error> {
        for memo in self.first_memos(Sort::KeptMessage).await.map_err(unavailable)? {
            if let Some(lease) = self.served(memo.shard) {
                return Ok(Some((lease, KeptMessage::read(&memo.json)?)));
            }
        }
        Ok(None)
    }
}
