//! Messages and timers in SQLite.
//!
//! Both are rows of the table `messages`. A message has a `number`, which orders it within its pair. A timer has its
//! sender's `life` instead.

use super::{Column, SqliteObjectStore, store_time};
use crate::objects::effects::{Effects, Receipt};
use crate::objects::evidence::Evidence;
use crate::objects::messages::{
    Envelope, EnvelopeRead, Message, MessageId, MessageRead, MessageStore, Note, Pair, Routine, TimedRead, Waiting,
};
use crate::objects::{Error, ObjectId, Written, columns};
use async_trait::async_trait;
use sqlx::query::QueryAs;
use sqlx::sqlite::{SqliteArguments, SqliteConnection, SqliteRow};
use sqlx::{FromRow, Sqlite, query, query_as, query_scalar};
use tokio::sync::Mutex;

/// The messages of the pair in the first six parameters.
macro_rules! of_pair {
    () => {
        "messages m INDEXED BY messages_pairs WHERE number IS NOT NULL \
         AND (namespace, shard, kind, key, to_kind, to_key) = (?1, ?2, ?3, ?4, ?5, ?6)"
    };
}

/// Selects [`columns::WaitingColumns`] from the messages `m`.
macro_rules! waiting {
    ($($from:expr),*) => {
        concat!(
            "SELECT shard, kind, key, to_kind, to_key, id, method, due_at, life IS NOT NULL, \
                 life IS NOT NULL AND NOT EXISTS (SELECT 1 FROM lives WHERE life = m.life), retry_at, failures, \
                 substr(error, 1, instr(error || char(31), char(31)) - 1), \
                 iif(number IS NULL, 1, 1 - number + (SELECT max(number) FROM messages WHERE number IS NOT NULL \
                     AND (namespace, shard, kind, key, to_kind, to_key) = (?1, m.shard, m.kind, m.key, m.to_kind, m.to_key))) FROM ",
            $($from),*
        )
    };
}

/// A statement whose first six parameters are the namespace and a pair.
fn about_pair<'a, T: for<'r> FromRow<'r, SqliteRow>>(
    sql: &'static str,
    namespace: &'a str,
    shard: u32,
    from: &'a ObjectId,
    to: &'a ObjectId,
) -> QueryAs<'a, Sqlite, T, SqliteArguments> {
    query_as(sql).bind(namespace).bind(shard).bind(&*from.kind).bind(&*from.key).bind(&*to.kind).bind(&*to.key)
}

/// Why a commit of `sender` may not consume or send its messages.
pub(super) async fn refusal(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    sender: &ObjectId,
    effects: &Effects,
) -> sqlx::Result<Option<Written>> {
    const IS_THERE: &str = "SELECT EXISTS (SELECT 1 FROM messages m WHERE id = ? \
         AND (life IS NULL OR EXISTS (SELECT 1 FROM lives WHERE life = m.life)))";
    // How many messages the pair has, judged by its lowest and highest number.
    const BACKLOG: &str = concat!(
        "SELECT coalesce((SELECT max(number) FROM ",
        of_pair!(),
        ") - (SELECT min(number) FROM ",
        of_pair!(),
        ") + 1, 0)"
    );

    for id in &effects.consumes {
        if !query_scalar::<_, bool>(IS_THERE).bind(id).fetch_one(&mut *db).await? {
            return Ok(Some(Written::Conflict));
        }
    }

    for (at, (send, nth)) in effects.counted_sends().enumerate() {
        if send.is_timer {
            continue;
        }
        let (backlog,): (u64,) = about_pair(BACKLOG, namespace, shard, sender, &send.to).fetch_one(&mut *db).await?;
        if backlog + u64::from(nth) > send.max_backlog.into() {
            return Ok(Some(Written::Backlog(at)));
        }
    }
    Ok(None)
}

/// Removes what a commit consumes or cancels, and stores what it sends.
pub(super) async fn apply(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    sender: &ObjectId,
    life: Option<Receipt>,
    effects: &Effects,
) -> sqlx::Result<()> {
    // ?1 to ?6 are the pair, and ?7 to ?14 the next columns in the list. A message, which has no life (?11), gets the
    // next number of its pair.
    const SEND: &str = concat!(
        "INSERT INTO messages (namespace, shard, kind, key, to_kind, to_key, id, method, args, due_at, life, name, trace, stored_at, number) \
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, iif(?11 IS NULL, 1 + coalesce((SELECT max(number) FROM ",
        of_pair!(),
        "), 0), NULL))"
    );

    for id in &effects.consumes {
        query("DELETE FROM messages WHERE id = ?").bind(id).execute(&mut *db).await?;
    }

    for (name, keeps_results) in effects.ended_names() {
        let remove = if keeps_results {
            "DELETE FROM messages WHERE life = ? AND name = ? AND (task IS NULL OR method GLOB 'task:*')"
        } else {
            "DELETE FROM messages WHERE life = ? AND name = ?"
        };
        query(remove).bind(life).bind(&**name).execute(&mut *db).await?;
    }

    for send in &effects.sends {
        let timer_life = if send.is_timer { life } else { None };
        let insert = about_pair::<()>(SEND, namespace, shard, sender, &send.to)
            .bind(send.id)
            .bind(&*send.method)
            .bind(&*send.args)
            .bind(send.due)
            .bind(timer_life)
            .bind(send.name.as_deref())
            .bind(send.trace.as_deref())
            .bind(store_time());
        insert.fetch_all(&mut *db).await?;
    }
    Ok(())
}

async fn pairs(
    db: &mut SqliteConnection,
    namespace: &str,
    shards: &[(u32, Option<Pair>)],
    limit: u32,
) -> sqlx::Result<Vec<Pair>> {
    // The next pair after the given one. The largest possible `number` skips all messages of that pair in the index.
    const NEXT: &str = "SELECT shard, kind, key, to_kind, to_key FROM messages INDEXED BY messages_pairs \
         WHERE number IS NOT NULL AND namespace = ?1 AND shard = ?2 \
         AND (kind, key, to_kind, to_key, number) > (?3, ?4, ?5, ?6, 9223372036854775807) ORDER BY kind, key, to_kind, to_key LIMIT 1";
    // Empty names sort before those of any object.
    let nobody = ObjectId { kind: "".into(), key: "".into() };

    let mut found = Vec::new();
    for (shard, after) in shards {
        let mut last =
            after.clone().unwrap_or_else(|| Pair { shard: *shard, from: nobody.clone(), to: nobody.clone() });
        for _ in 0..limit {
            let next = about_pair(NEXT, namespace, *shard, &last.from, &last.to).fetch_optional(&mut *db).await?;
            let Some(next) = next else { break };
            last = columns::pair(next);
            found.push(last.clone());
        }
    }
    Ok(found)
}

async fn first_messages(
    db: &mut SqliteConnection,
    namespace: &str,
    pairs: &[&Pair],
) -> sqlx::Result<Vec<Option<Waiting>>> {
    const FIRST: &str = waiting!(of_pair!(), " ORDER BY number LIMIT 1");
    let mut found = Vec::new();
    for Pair { shard, from, to } in pairs {
        let row = about_pair(FIRST, namespace, *shard, from, to).fetch_optional(&mut *db).await?;
        found.push(row.map(columns::waiting));
    }
    Ok(found)
}

/// Selects [`columns::MessageColumns`] and `$more`, for [`by_id`].
macro_rules! select_by_id {
    ($more:literal) => {
        concat!(
            "SELECT shard, kind, key, to_kind, to_key, id, method, octet_length(args), \
                iif(octet_length(args) <= ?3, args, NULL), due_at, life IS NOT NULL, name, trace, marks",
            $more,
            " FROM messages m WHERE namespace = ?1 AND id = ?2 \
                AND (life IS NULL OR EXISTS (SELECT 1 FROM lives WHERE life = m.life))"
        )
    };
}
pub(super) use select_by_id;

pub(super) async fn by_id<T: for<'r> FromRow<'r, SqliteRow> + Send + Unpin>(
    db: &mut SqliteConnection,
    sql: &'static str,
    namespace: &str,
    reads: &[&MessageRead],
) -> sqlx::Result<Vec<Option<T>>> {
    let mut found = Vec::new();
    for MessageRead { id, max_bytes } in reads {
        let select = query_as(sql).bind(namespace).bind(id).bind(i64::try_from(*max_bytes).unwrap_or(i64::MAX));
        found.push(select.fetch_optional(&mut *db).await?);
    }
    Ok(found)
}

async fn note(db: &mut SqliteConnection, namespace: &str, notes: &[&(MessageId, Note)]) -> sqlx::Result<Vec<bool>> {
    // ?3 to ?6 are the fields of `columns::NoteParameters`: the action, time, count and error.
    const CHANGE: &str = "UPDATE messages SET retry_at = CASE ?3 WHEN 'postpone' THEN ?4 WHEN 'retry' THEN due_at ELSE retry_at END, \
             failures = iif(?3 = 'postpone', ?5, failures), error = coalesce(?6, error), \
             marks = CASE ?3 WHEN 'marks' THEN ?5 WHEN 'retry' THEN min(marks, ?5) ELSE marks END \
         WHERE namespace = ?1 AND id = ?2";

    let mut answers = Vec::new();
    for (id, note) in notes {
        let statement = if *note == Note::Discard {
            query("DELETE FROM messages WHERE namespace = ? AND id = ?").bind(namespace).bind(id)
        } else {
            let columns::NoteParameters { action, time, count, error } = columns::note(note);
            query(CHANGE).bind(namespace).bind(id).bind(action).bind(time).bind(count).bind(error.map(Evidence::column))
        };
        answers.push(statement.execute(&mut *db).await?.rows_affected() > 0);
    }
    Ok(answers)
}

async fn envelopes(db: &mut SqliteConnection, reads: &[&EnvelopeRead]) -> sqlx::Result<Vec<Vec<Envelope>>> {
    const READ: &str = "SELECT id, namespace, to_kind, to_key, coalesce(stored_at, iif(life IS NULL, due_at * 1000, 0)) \
         FROM messages WHERE id >= ? ORDER BY id LIMIT ?";

    let mut found = Vec::new();
    for EnvelopeRead { from, limit } in reads {
        let rows = query_as(READ).bind(from).bind(limit).fetch_all(&mut *db).await?;
        found.push(rows.into_iter().map(columns::envelope).collect());
    }
    Ok(found)
}

impl SqliteObjectStore {
    pub(super) async fn prepare_stored_at(&self) -> Result<(), Error> {
        self.prepare_effects().await?;
        self.prepare_column(
            &self.stored_at_column,
            Column { table: "messages", name: "stored_at", sql_type: "INTEGER" },
        )
        .await
    }

    /// The rows of all `statements`, from one transaction.
    async fn read_messages<T>(&self, statements: Vec<QueryAs<'_, Sqlite, T, SqliteArguments>>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, SqliteRow> + Send + Unpin + 'static,
    {
        if !self.can_use_effects().await? {
            return Ok(Vec::new());
        }

        // The statements borrow from the caller, so they must be passed as the transaction's `arguments`. The closure
        // gets only a shared reference to those, so it needs the mutex to move the statements out.
        let read = self.reader.transaction(Mutex::new(statements), |db, statements| {
            Box::pin(async move {
                let statements = std::mem::take(&mut *statements.lock().await);
                let mut found = Vec::new();
                for statement in statements {
                    found.extend(statement.fetch_all(&mut *db).await?);
                }
                Ok(found)
            })
        });
        read.await
    }
}

#[async_trait]
impl MessageStore for SqliteObjectStore {
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error> {
        const TIMED: &str = waiting!(
            "messages m INDEXED BY messages_timed WHERE namespace = ?1 AND shard = ?2 \
             AND (life IS NOT NULL OR retry_at IS NOT NULL) AND coalesce(retry_at, due_at) BETWEEN ?4 AND ?5 \
             AND (?6 IS NULL OR (to_kind, method) = (?6, ?7)) ORDER BY coalesce(retry_at, due_at) LIMIT ?3"
        );
        let selects = reads.iter().map(|TimedRead { shard, times, only, limit }| {
            let select = query_as(TIMED).bind(namespace).bind(shard).bind(limit).bind(times.start()).bind(times.end());
            select.bind(only.as_ref().map(|it| &*it.kind)).bind(only.as_ref().and_then(|it| it.method.as_deref()))
        });
        let selects = selects.collect();
        Ok(self.read_messages(selects).await?.into_iter().map(columns::waiting).collect())
    }

    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error> {
        if !self.can_use_effects().await? {
            return Ok(Vec::new());
        }
        self.reader
            .transaction((namespace, shards), |db, (namespace, shards)| Box::pin(pairs(db, namespace, shards, limit)))
            .await
    }

    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error> {
        if !self.can_use_effects().await? {
            return Ok(vec![None; pairs.len()]);
        }
        self.reader
            .transaction((namespace, pairs), |db, (namespace, pairs)| Box::pin(first_messages(db, namespace, pairs)))
            .await
    }

    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error> {
        // Up to ?3 successors of the message ?2. Each comes with ?4, the index of that message in `firsts`.
        const NEXT: &str = "SELECT ?4, m.id FROM messages f CROSS JOIN messages m USING (namespace, shard, kind, key, to_kind, to_key) \
             WHERE f.namespace = ?1 AND f.id = ?2 AND m.number > f.number ORDER BY m.number LIMIT ?3";
        let select = |(at, (id, most)): (u32, &&(MessageId, u32))| {
            query_as::<_, (u32, MessageId)>(NEXT).bind(namespace).bind(*id).bind(*most).bind(at)
        };
        let mut found = vec![Vec::new(); firsts.len()];
        for (at, id) in self.read_messages((0..).zip(firsts).map(select).collect()).await? {
            found[at as usize].push(id);
        }
        Ok(found)
    }

    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32, before: i64) -> Result<Vec<Waiting>, Error> {
        const FAILING: &str = waiting!(
            "messages m INDEXED BY messages_failing WHERE namespace = ?1 AND shard = ?2 AND failures > 0 \
                AND coalesce(retry_at, due_at) < ?4 ORDER BY due_at LIMIT ?3"
        );
        let selects =
            shards.iter().map(|shard| query_as(FAILING).bind(namespace).bind(shard).bind(limit).bind(before)).collect();
        let mut failing = Vec::from_iter(self.read_messages(selects).await?.into_iter().map(columns::waiting));
        failing.sort_by_key(|it| it.due);
        failing.truncate(limit as usize);
        Ok(failing)
    }

    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error> {
        const PAUSED: &str = "SELECT id FROM messages INDEXED BY messages_failing WHERE namespace = ? AND failures > 0 \
             AND shard IN (SELECT value FROM json_each(?)) AND (to_kind, method) = (?, ?) AND retry_at IS NOT due_at LIMIT ?";
        let select = query_as(PAUSED).bind(namespace).bind(serde_json::Value::from(shards).to_string());
        let select = select.bind(&*routine.kind).bind(routine.method.as_deref()).bind(limit);
        Ok(self.read_messages(vec![select]).await?.into_iter().map(|(id,)| id).collect())
    }

    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error> {
        // This process may not have seen the tables yet, although the sender's process has made them.
        self.prepare_effects().await?;
        let read = self.reader.transaction((namespace, reads), |db, (namespace, reads)| {
            Box::pin(by_id(db, select_by_id!(""), namespace, reads))
        });
        let rows = read.await?;
        Ok(rows.into_iter().map(|row| Some(columns::message(row?).1)).collect())
    }

    async fn envelopes(&self, reads: &[&EnvelopeRead]) -> Result<Vec<Vec<Envelope>>, Error> {
        if !self.can_use_effects().await? {
            return Ok(vec![Vec::new(); reads.len()]);
        }
        self.prepare_stored_at().await?;
        self.reader.transaction(reads, |db, reads| Box::pin(envelopes(db, reads))).await
    }

    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error> {
        self.prepare_effects().await?;
        self.writer.transaction((namespace, notes), |db, (namespace, notes)| Box::pin(note(db, namespace, notes))).await
    }
}
