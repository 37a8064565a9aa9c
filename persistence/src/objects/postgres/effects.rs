//! The effects of commits in PostgreSQL, and the secret.

use super::late::{LateGroup, Trigger};
use super::template::Binder;
use super::{PostgresObjectStore, each, messages, tasks};
use crate::objects::effects::{EXPIRY_MARGIN_MS, Effects};
use crate::objects::{Commit, Error, SecretChange, columns};
use crate::postgres::TableGroup;
use sqlx::query_as;

macro_rules! trigger {
    () => {
        include_str!("../../../migrations/objects_postgres/calls_0001_trigger.sql")
    };
}

pub(super) const TABLES: LateGroup = LateGroup {
    group: TableGroup::new(
        "calls_versions",
        &[(
            1,
            "entries, calls and messages",
            concat!(include_str!("../../../migrations/objects_postgres/calls_0001.sql"), "\n", trigger!()),
        )],
    ),
    tables: &["lives", "ended_lives", "stored_entries", "messages", "outcomes", "secrets"],
    views: &["entries"],
    trigger: Some(Trigger {
        add: trigger!(),
        function: "end_lives()",
        protect: include_str!("../../../migrations/objects_postgres/calls_0001_privilege.sql"),
    }),
    add_columns: &[tasks::ADD_COLUMN, messages::ADD_STORED_AT],
};

/// One sort of effect from all commits of a batch, as one list.
struct Parts<P> {
    /// For each part, the number of its commit in the batch, from 1.
    commit_numbers: Vec<i32>,
    parts: Vec<P>,
}

impl<P> Parts<P> {
    fn of<'a, I: IntoIterator<Item = P>>(commits: &[&'a Commit], parts_of: impl Fn(&'a Effects) -> I) -> Self {
        let mut commit_numbers = Vec::new();
        let mut parts = Vec::new();
        for (number, commit) in (1..).zip(commits.iter().copied()) {
            let Some(effects) = commit.effects.as_deref() else { continue };
            for part in parts_of(effects) {
                commit_numbers.push(number);
                parts.push(part);
            }
        }
        Self { commit_numbers, parts }
    }

    /// One value of each part, to be bound as an array.
    fn each<T>(&self, value: impl Fn(&P) -> T) -> Vec<T> {
        self.parts.iter().map(value).collect()
    }
}

/// The new last numbers of the logs that `commit` changes, as JSON text.
fn changed_logs(commit: &Commit) -> Option<String> {
    let logs = commit.effects.as_deref()?.logs();
    if logs.is_empty() { None } else { Some(columns::logs(&logs)) }
}

/// Binds the parameters $18 to $44 of a write. write_effects.sql describes them.
pub(super) fn bind<'a, T>(binder: Binder<'a, T>, commits: &[&'a Commit]) -> Binder<'a, T> {
    // $18 to $20: the receipt and the life of each commit.
    let binder = binder
        .bind(each(commits, |commit| commit.effects.as_ref().map_or(0, |it| it.receipt)))
        .bind(each(commits, |commit| commit.effects.as_deref().is_some_and(Effects::needs_life)))
        .bind(each(commits, changed_logs));

    // $21 to $24: the changed entries.
    let entries = Parts::of(commits, |effects| {
        effects.entries.iter().flat_map(|entries| entries.changes.iter().map(|change| (&*entries.of.name, change)))
    });
    let binder = binder
        .bind(entries.commit_numbers.clone())
        .bind(entries.each(|(name, _)| *name))
        .bind(entries.each(|(_, (place, _))| place.0.as_str()))
        .bind(entries.each(|(_, (_, value))| value.as_deref()));

    // $25 to $35: the messages and timers to send.
    let sends = Parts::of(commits, Effects::counted_sends);
    let binder = binder
        .bind(sends.commit_numbers.clone())
        .bind(sends.each(|(send, _)| send.id))
        .bind(sends.each(|(send, _)| &*send.to.kind))
        .bind(sends.each(|(send, _)| &*send.to.key))
        .bind(sends.each(|(send, _)| &*send.method))
        .bind(sends.each(|(send, _)| &*send.args))
        .bind(sends.each(|(send, _)| send.due))
        .bind(sends.each(|(_, nth)| nth.cast_signed()))
        .bind(sends.each(|(send, _)| send.name.as_deref()))
        .bind(sends.each(|(send, _)| send.trace.as_deref()))
        .bind(sends.each(|(send, _)| send.max_backlog.cast_signed()));

    // $36 and $37: the names of the timers to cancel or replace.
    let cancels = Parts::of(commits, Effects::ended_timers);
    let binder = binder.bind(cancels.commit_numbers.clone()).bind(cancels.each(|name| &***name));

    // $38 to $42: the outcomes and receipts.
    let outcomes = Parts::of(commits, Effects::stored_outcomes);
    let (expiry_times, kept_ms): (Vec<_>, Vec<_>) = outcomes.parts.iter().map(|it| columns::expiry(it.expiry)).unzip();
    let binder = binder
        .bind(outcomes.commit_numbers.clone())
        .bind(outcomes.each(|it| it.id.to_string()))
        .bind(outcomes.each(|it| it.outcome.to_string()))
        .bind(expiry_times)
        .bind(kept_ms);

    // $43 and $44: the consumed messages.
    let consumes = Parts::of(commits, |it| it.consumes.iter().copied());
    binder.bind(consumes.commit_numbers).bind(consumes.parts)
}

/// Binds the parameters $50 to $56 of a write. write_effects.sql describes them.
pub(super) fn bind_tasks_and_inbox<'a, T>(binder: Binder<'a, T>, commits: &[&'a Commit]) -> Binder<'a, T> {
    // $50: for each name in $37, whether the results of ended tasks stay.
    let cancels = Parts::of(commits, Effects::ended_names);
    let binder = binder.bind(cancels.each(|(_, keeps_results)| *keeps_results));

    // $51 to $53: the attempts that must still be running.
    let attempts = Parts::of(commits, |it| it.attempts.iter().map(|(id, record)| (*id, &**record)));
    let binder = binder
        .bind(attempts.commit_numbers.clone())
        .bind(attempts.each(|(id, _)| *id))
        .bind(attempts.each(|(_, record)| *record));

    // $54 to $56: the messages from other partitions.
    let receives = Parts::of(commits, |it| &it.receives);
    binder
        .bind(receives.commit_numbers.clone())
        .bind(receives.each(|it| it.id))
        .bind(receives.each(|it| it.sender_shard.cast_signed()))
}

impl PostgresObjectStore {
    pub(super) async fn remove_outcomes(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM outcomes WHERE ctid = ANY (ARRAY(SELECT ctid FROM outcomes \
             WHERE expires_at < now() - $2::bigint * interval '1 ms' AND id NOT LIKE 'output:%' \
             ORDER BY expires_at LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING 1";

        if !self.is_there(&self.effects).await? {
            return Ok(0);
        }
        let statement = query_as(REMOVE).bind(i64::from(limit)).bind(EXPIRY_MARGIN_MS);
        Ok(self.run_on::<()>(&self.effects, &self.writers, statement, 0).await?.len() as u64)
    }

    pub(super) async fn change_secret(
        &self,
        namespace: &str,
        change: SecretChange<'_>,
    ) -> Result<Option<String>, Error> {
        const READ: &str = "SELECT secret FROM secrets WHERE namespace = $1";
        const STORE: &str = "INSERT INTO secrets AS s VALUES ($1, $2) \
             ON CONFLICT (namespace) DO UPDATE SET secret = CASE WHEN $3 THEN $2 ELSE s.secret END RETURNING secret";

        let statement = match change {
            SecretChange::None if !self.look_for(&self.effects).await? => return Ok(None),
            SecretChange::None => query_as(READ).bind(namespace),
            SecretChange::Create(new) => query_as(STORE).bind(namespace).bind(new).bind(false),
            SecretChange::Replace(new) => query_as(STORE).bind(namespace).bind(new).bind(true),
        };
        Ok(self.run_on(&self.effects, &self.writers, statement, 0).await?.pop().map(|(secret,)| secret))
    }
}
