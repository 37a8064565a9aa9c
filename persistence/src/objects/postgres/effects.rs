//! The effects of commits in PostgreSQL, and the secret.

use super::late::{LateGroup, Trigger};
use super::template::Binder;
use super::{PostgresObjectStore, each, tasks};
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
    add_columns: Some(tasks::ADD_COLUMN),
};

/// The parts of one sort in all commits, each with the number of its commit.
struct Parts<P>(Vec<i32>, Vec<P>);

impl<P> Parts<P> {
    fn of<'a, I: IntoIterator<Item = P>>(commits: &[&'a Commit], parts: impl Fn(&'a Effects) -> I) -> Self {
        let effects = (1..).zip(commits).filter_map(|(number, commit)| Some((number, commit.effects.as_deref()?)));
        let numbered = effects.flat_map(|(number, it)| parts(it).into_iter().map(move |part| (number, part)));
        let (numbers, parts) = numbered.unzip();
        Self(numbers, parts)
    }

    fn each<T>(&self, value: impl Fn(&P) -> T) -> Vec<T> {
        self.1.iter().map(value).collect()
    }
}

/// Adds the parameters of write_effects.sql.
pub(super) fn bind<'a, T>(binder: Binder<'a, T>, commits: &[&'a Commit]) -> Binder<'a, T> {
    let entries = Parts::of(commits, |it| {
        it.entries.iter().flat_map(|entries| entries.changes.iter().map(|change| (&*entries.of.name, change)))
    });
    let sends = Parts::of(commits, Effects::counted_sends);
    let cancels = Parts::of(commits, Effects::ended_timers);
    let outcomes = Parts::of(commits, Effects::stored_outcomes);
    let consumes = Parts::of(commits, |it| it.consumes.iter().copied());
    let logs = |effects: &Effects| Some(effects.logs()).filter(|it| !it.is_empty()).map(|it| columns::logs(&it));
    binder
        .bind(each(commits, |it| it.effects.as_ref().map_or(0, |it| it.receipt)))
        .bind(each(commits, |it| it.effects.as_deref().is_some_and(Effects::needs_life)))
        .bind(each(commits, |it| it.effects.as_deref().and_then(logs)))
        .bind(entries.0.clone())
        .bind(entries.each(|(name, _)| *name))
        .bind(entries.each(|(_, (place, _))| place.0.as_str()))
        .bind(entries.each(|(_, (_, value))| value.as_deref()))
        .bind(sends.0.clone())
        .bind(sends.each(|(it, _)| it.id))
        .bind(sends.each(|(it, _)| &*it.to.kind))
        .bind(sends.each(|(it, _)| &*it.to.key))
        .bind(sends.each(|(it, _)| &*it.method))
        .bind(sends.each(|(it, _)| &*it.args))
        .bind(sends.each(|(it, _)| it.due))
        .bind(sends.each(|(_, nth)| nth.cast_signed()))
        .bind(sends.each(|(it, _)| it.name.as_deref()))
        .bind(sends.each(|(it, _)| it.trace.as_deref()))
        .bind(sends.each(|(it, _)| it.max_backlog.cast_signed()))
        .bind(cancels.0.clone())
        .bind(cancels.each(|name| &***name))
        .bind(outcomes.0.clone())
        .bind(outcomes.each(|it| it.id.to_string()))
        .bind(outcomes.each(|it| it.outcome.to_string()))
        .bind(outcomes.each(|it| columns::expiry(it.expiry).0))
        .bind(outcomes.each(|it| columns::expiry(it.expiry).1))
        .bind(consumes.0)
        .bind(consumes.1)
}

/// Adds its last parameters, which concern tasks and the inbox.
pub(super) fn bind_rest<'a, T>(binder: Binder<'a, T>, commits: &[&'a Commit]) -> Binder<'a, T> {
    let receives = Parts::of(commits, |it| &it.receives);
    let attempts = Parts::of(commits, |it| it.attempts.iter().map(|(id, record)| (*id, &**record)));
    binder
        .bind(Parts::of(commits, Effects::ended_names).each(|(_, keeps_results)| *keeps_results))
        .bind(attempts.0.clone())
        .bind(attempts.each(|(id, _)| *id))
        .bind(attempts.each(|(_, record)| *record))
        .bind(receives.0.clone())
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
