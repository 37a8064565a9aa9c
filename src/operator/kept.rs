//! Finds the messages that their receivers have rejected, and retries or drops many of them.
//!
//! They are stored with their receivers, so the receivers' owners carry each change out.

use super::change::{self, Changed};
use super::namespace::{HttpsArgs, Namespace, unread};
use crate::cli::{Exit, Failure};
use leasehold_objects_calls::Operation;
use leasehold_objects_storage::{Error, KeptMessage, ObjectId};
use leasehold_persistence::objects::inspect::ArgumentsStart;
use leasehold_persistence::objects::messages::MessageId;
use serde_json::{Value, json};

/// The most messages that one command reads.
const MAX_READ: u32 = 100_000;

/// The kept messages of a kind, or of one of its methods.
#[derive(Debug)]
pub struct Selection {
    /// The receivers' kind.
    pub kind: String,
    pub method: Option<String>,
}

/// What to do with each message of a [`Selection`].
#[derive(Debug, Clone, Copy)]
pub enum Verb {
    Retry,
    Drop,
}

/// A kept message with the start of its arguments.
pub struct Detailed {
    pub kept: KeptMessage,
    pub args: ArgumentsStart,
}

/// Up to `limit` kept messages, the oldest first. If there are more, it is open which are left out.
pub async fn some(namespace: &Namespace, limit: u32) -> Result<Vec<KeptMessage>, Failure> {
    matching(namespace, "", limit).await
}

/// All kept messages, the oldest first, and whether there are more than one command reads.
pub async fn all(namespace: &Namespace) -> Result<(Vec<KeptMessage>, bool), Failure> {
    let found = some(namespace, MAX_READ).await?;
    let has_more = found.len() == MAX_READ as usize;
    Ok((found, has_more))
}

async fn matching(namespace: &Namespace, id_part: &str, limit: u32) -> Result<Vec<KeptMessage>, Failure> {
    let memos = namespace.inspector.kept_messages(&namespace.name, id_part, limit).await.map_err(unread)?;
    KeptMessage::read_all(memos).map_err(|why| Failure::new(Exit::Failed, why.to_string()))
}

/// How many kept messages `object` has sent or rejected, and the oldest `limit` of them.
pub async fn of_object(namespace: &Namespace, object: &ObjectId, limit: u32) -> Result<(u64, Vec<Detailed>), Failure> {
    let found = matching(namespace, &KeptMessage::memo_id_part(object), MAX_READ).await?;
    let count = found.len() as u64;

    let mut oldest = Vec::new();
    for kept in found.into_iter().take(limit as usize) {
        let shard = namespace.shard_of(&kept.receiver().key).0;
        let args = namespace.inspector.kept_arguments(&namespace.name, shard, &kept.memo_id()).await.map_err(unread)?;
        oldest.extend(args.map(|args| Detailed { kept, args }));
    }
    Ok((count, oldest))
}

/// The object that has rejected the message `id` of `sender`, if that message is kept.
pub(super) async fn receiver_of(
    namespace: &Namespace,
    sender: &ObjectId,
    id: MessageId,
) -> Result<Option<ObjectId>, Failure> {
    let found = matching(namespace, &KeptMessage::memo_id_end(id, sender), 1).await?;
    Ok(found.first().map(KeptMessage::receiver))
}

/// Retries or drops the messages of `selection` one by one, in the order in which they were rejected.
pub(super) async fn change_all(
    namespace: &Namespace,
    https: HttpsArgs,
    selection: &Selection,
    verb: Verb,
) -> Result<Changed, Failure> {
    let Selection { kind, method } = selection;
    let owners = namespace.reach_owners(https).await?;
    let (mut found, has_more) = all(namespace).await?;
    found.retain(|it| *it.receiver().kind == **kind && method.as_deref().is_none_or(|name| *it.method == *name));
    let (operation, done): (fn(MessageId) -> Operation, _) = match verb {
        Verb::Retry => (Operation::RetryMessage, "retried"),
        Verb::Drop => (Operation::DropMessage, "dropped"),
    };

    let mut changed = 0_u64;
    let mut still_kept = 0_u64;
    for kept in &found {
        match owners.operate(kept.receiver(), operation(kept.id), namespace.ask.timeout).await {
            Ok(was_there) => changed += u64::from(was_there),
            // These errors are the message's own, so the next one may succeed.
            Err(Error::InvalidState(_) | Error::InvalidArgument(_) | Error::UnknownMethod(_)) => still_kept += 1,
            Err(error) => {
                let failure = change::failure(&format!("message {}", kept.id), done, &error);
                let exit = if changed > 0 { Exit::TryAgain } else { failure.exit };
                return Err(Failure::new(exit, format!("stopped after {changed} messages: {failure}")));
            }
        }
    }

    let mut text = format!("kept messages {done}: {changed}");
    if still_kept > 0 {
        text += &format!("; still kept: {still_kept}; retry one with --message to see why");
    }
    if has_more {
        text += "; there may be more, so run the command again";
    }
    let report =
        json!({ "kind": kind, "method": method, "found": !found.is_empty(), done: changed, "kept": still_kept });
    Ok(Changed { is_done: changed > 0 && still_kept == 0, report, text })
}

/// Describes a kept message, without its arguments. Its id is text, because many programs would round that number.
pub fn json(kept: &KeptMessage) -> Value {
    let from = kept.sender();
    let to = kept.receiver();
    json!({
        "id": kept.id.to_string(), "kind": to.kind, "key": to.key, "method": kept.method,
        "sender": { "kind": from.kind, "key": from.key }, "timer": kept.is_timer, "due_ms": kept.due, "name": kept.name,
        "code": kept.code, "reason": kept.reason, "rejected_ms": kept.rejected_ms, "until_ms": kept.until_ms(),
    })
}
