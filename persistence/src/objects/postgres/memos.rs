//! Memos in PostgreSQL.

use super::template::Binder;
use super::{PostgresObjectStore, each};
use crate::objects::memos::{Action, Memo, MemoRead, MemoStore, Sort};
use crate::objects::{Commit, Error};
use crate::postgres::charset::Charset;
use async_trait::async_trait;
use sqlx::query_as;

/// Binds the parameters $58 to $63 of a write. write_checks.sql describes them.
pub(super) fn bind<'a, T>(binder: Binder<'a, T>, commits: &[&'a Commit], charset: Charset) -> Binder<'a, T> {
    let mut commit_numbers = Vec::<i32>::new();
    let mut changes = Vec::new();
    for (number, commit) in (1..).zip(commits.iter().copied()) {
        for change in &commit.memos {
            commit_numbers.push(number);
            changes.push(change);
        }
    }

    binder
        .bind(commit_numbers)
        .bind(each(&changes, |it| it.sort.kind()))
        .bind(each(&changes, |it| &*it.id))
        .bind(each(&changes, |it| it.action == Action::Take))
        .bind(each(&changes, |it| Some(charset.json(it.action.json()?.to_owned()))))
        .bind(each(&changes, |it| it.action.kept_ms()))
}

#[async_trait]
impl MemoStore for PostgresObjectStore {
    async fn memos(&self, namespace: &str, reads: &[&MemoRead]) -> Result<Vec<Vec<Memo>>, Error> {
        const READ: &str = "SELECT n, id, outcome::text FROM unnest($2::text[], $3::int[], $4::text[], $5::int[]) \
                 WITH ORDINALITY AS g (kind, shard, first_id, most, n), LATERAL ( \
                 SELECT id, outcome FROM outcomes WHERE namespace = $1 AND kind = g.kind AND key = g.shard::text \
                     AND id >= g.first_id ORDER BY id LIMIT g.most \
             ) m ORDER BY n, id";

        let mut found = vec![Vec::new(); reads.len()];
        if !self.is_there(&self.effects).await? {
            return Ok(found);
        }

        let statement = query_as(READ)
            .bind(namespace)
            .bind(each(reads, |it| it.sort.kind()))
            .bind(each(reads, |it| it.shard.cast_signed()))
            .bind(each(reads, |it| &*it.from))
            .bind(each(reads, |it| it.limit.cast_signed()));
        let rows: Vec<(i64, String, String)> = self.run_on(&self.effects, &self.readers, statement, 0).await?;
        for (number, id, json) in rows {
            let at = number.unsigned_abs() as usize - 1;
            found[at].push(Memo { shard: reads[at].shard, id: id.into(), json: json.into() });
        }
        Ok(found)
    }

    async fn remove_memos(&self, namespace: &str, sort: Sort, memos: &[Memo]) -> Result<(), Error> {
        const REMOVE: &str = "DELETE FROM outcomes WHERE ctid = ANY (ARRAY(SELECT ( \
                 SELECT ctid FROM outcomes WHERE namespace = $1 AND kind = $2 AND key = g.shard::text AND id = g.id \
                     AND outcome::text = g.value FOR UPDATE SKIP LOCKED \
             ) FROM unnest($3::int[], $4::text[], $5::text[]) AS g (shard, id, value))) RETURNING 1";

        if !self.is_there(&self.effects).await? {
            return Ok(());
        }

        let memos = Vec::from_iter(memos);
        let statement = query_as(REMOVE)
            .bind(namespace)
            .bind(sort.kind())
            .bind(each(&memos, |it| it.shard.cast_signed()))
            .bind(each(&memos, |it| &*it.id))
            .bind(each(&memos, |it| &*it.json));
        self.run_on::<()>(&self.effects, &self.writers, statement, 0).await.map(drop)
    }
}
