//! Finds the tasks of one definition.

use super::Inspector;
use crate::objects::Error;
use crate::objects::messages::MessageId;
use crate::objects::tasks::{METHOD_PREFIX, NEVER};
use serde::Deserialize;

/// Which tasks to list.
#[derive(Debug, Clone, Copy)]
pub struct TaskSelection<'a> {
    /// Their kind.
    pub kind: &'a str,
    /// The name of their definition.
    pub task: &'a str,
    /// Only those of this object.
    pub key: Option<&'a str>,
    /// Only those that have no try left.
    pub only_failed: bool,
}

/// A task in a list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct FoundTask {
    /// Its id.
    pub id: MessageId,
    /// The key of its object.
    pub key: String,
}

impl Inspector {
    /// Up to `limit` tasks with an id above `after`, in the order of their ids.
    pub async fn tasks(
        &self,
        namespace: &str,
        TaskSelection { kind, task, key, only_failed }: TaskSelection<'_>,
        after: MessageId,
        limit: u32,
    ) -> Result<Vec<FoundTask>, Error> {
        if !self.has_table("messages").await? {
            return Ok(Vec::new());
        }
        let mut from = format!("FROM messages WHERE namespace = $1 AND kind = $2 AND method = $3 AND id > {after}");
        if key.is_some() {
            from += " AND life = (SELECT life FROM lives WHERE namespace = $1 AND kind = $2 AND key = $4)";
        }
        if only_failed {
            from += &format!(" AND failures > 0 AND {} >= {NEVER}", (self.dialect.millis)("retry_at"));
        }
        let method = format!("{METHOD_PREFIX}{task}");
        let parameters = Vec::from_iter([namespace, kind, &method].into_iter().chain(key));
        self.rows("'id', id, 'key', key", &format!("{from} ORDER BY id LIMIT {limit}"), &parameters).await
    }
}
