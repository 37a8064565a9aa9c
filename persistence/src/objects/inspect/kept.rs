//! Reads the [memos](crate::objects::memos) of rejected messages.

use super::Inspector;
use super::details::MAX_VALUE_CHARS;
use crate::objects::Error;
use crate::objects::memos::Sort;
use serde::Deserialize;

/// The arguments of a kept message.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ArgumentsStart {
    /// A JSON array as text, or the start of it.
    pub text: String,
    /// The size of all arguments.
    pub bytes: u64,
}

impl Inspector {
    /// The values of up to `limit` memos of kept messages whose ids contain `part`, in no order. `part` must have no
    /// wildcard of SQL. The search gives up after as many memos as a count does.
    pub async fn kept_messages(&self, namespace: &str, part: &str, limit: u32) -> Result<Vec<String>, Error> {
        if !self.has_table("outcomes").await? {
            return Ok(Vec::new());
        }

        let most = self.max_counted;
        let from = format!(
            "FROM (SELECT id, CAST(outcome AS TEXT) AS memo \
             FROM outcomes WHERE namespace = $1 AND kind = $2 ORDER BY key, id LIMIT {most}) searched \
             WHERE id LIKE $3 LIMIT {limit}"
        );
        self.values("memo", &from, &[namespace, Sort::KeptMessage.kind(), &format!("%{part}%")]).await
    }

    /// The arguments of the kept message whose memos have this `id` in `shard`, unless it is gone.
    pub async fn kept_arguments(&self, namespace: &str, shard: u32, id: &str) -> Result<Option<ArgumentsStart>, Error> {
        let text = (self.dialect.start)("outcome", MAX_VALUE_CHARS);
        let fields = format!("'text', {text}, 'bytes', octet_length(CAST(outcome AS TEXT))");
        let from = "FROM outcomes WHERE namespace = $1 AND kind = $2 AND key = $3 AND id = $4";

        let place = Sort::KeptArguments.in_shard(shard);
        Ok(self.rows(&fields, from, &[namespace, &place.kind, &place.key, id]).await?.pop())
    }
}
