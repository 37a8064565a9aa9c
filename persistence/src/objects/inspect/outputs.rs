//! Reads the outputs of one object's tasks: how long each is, its last items, and whether its task has ended.
//!
//! An output outlives its task. So outputs are found by their statuses, and not by the rows of tasks.

use super::details::{OF_LIFE, OF_OBJECT};
use super::{EntryStart, Inspector, list};
use crate::objects::Error;
use crate::objects::messages::MessageId;
use crate::objects::outputs::{self, Offset, OutputStatus, STATUS_PREFIX};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The most items that are read of one output.
const MAX_ITEMS: u32 = 20;

/// The output of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The task's id.
    pub task: MessageId,
    /// The name of the task's definition. `None` before its first attempt, and if 0.1.5 has stored the output.
    pub definition: Option<String>,
    /// Whether and how the task has ended.
    pub status: OutputStatus,
    /// Whether the task is gone without an end.
    pub is_cancelled: bool,
    /// The latest attempt, and how many items it has emitted. `None` if no attempt has begun.
    pub last: Option<Offset>,
    /// The last items of that attempt, in order.
    pub items: Vec<EntryStart>,
}

/// A row with a name and a text.
#[derive(Deserialize)]
struct Named {
    name: String,
    text: String,
}

impl Inspector {
    /// Counts the outputs of an object, and reads up to `limit` of them. Those that have not ended come first, and
    /// then those that are kept longest.
    pub(super) async fn outputs(&self, object: [&str; 3], limit: u32) -> Result<(u64, Vec<Output>), Error> {
        // `;` is the character after `:`, so this range has the ids that begin with `output:`.
        let all = format!("FROM outcomes WHERE {OF_OBJECT} AND id >= '{STATUS_PREFIX}' AND id < 'output;'");
        let order = "ORDER BY CAST(outcome ->> 'until' AS BIGINT) DESC NULLS FIRST, expires_at DESC";
        let ids: Vec<String> = self.values("id", &format!("{all} {order} LIMIT {limit}"), &object).await?;
        let tasks: Vec<MessageId> = ids.iter().filter_map(|id| id.strip_prefix(STATUS_PREFIX)?.parse().ok()).collect();
        if tasks.is_empty() {
            return Ok((0, Vec::new()));
        }
        let mut count = self.count(&all, &object).await?;

        // One transaction removes a finished task and stores its end. So the tasks are read before their statuses. In
        // the other order, a task that finished between the two reads would look cancelled.
        let from = format!("FROM messages WHERE {OF_LIFE} AND id IN ({})", list(&tasks, ToString::to_string));
        let stored_tasks: Vec<MessageId> = self.values("id", &from, &object).await?;
        let from = format!("{all} AND id IN ({})", list(&tasks, |task| format!("'{}'", outputs::status_id(*task))));
        let statuses = self.texts_by_name("id", "outcome", &from, &object).await?;

        let names = list(&tasks, |task| format!("'{}'", outputs::items(*task).name));
        let place = outputs::definition_place().0;
        let from = format!("FROM stored_entries WHERE {OF_LIFE} AND name IN ({names}) AND place = '{place}'");
        let definitions = self.texts_by_name("name", "value", &from, &object).await?;

        let mut found = Vec::new();
        for task in tasks {
            let is_gone = !stored_tasks.contains(&task);
            let status = statuses.get(&*outputs::status_id(task)).map(|text| OutputStatus::read(text));
            let (last, items) = self.last_items(object, task).await?;

            // A status stays for a while after its items were removed, as when the object was deleted.
            let is_removed = is_gone && last.is_none();
            let status = if is_removed { None } else { status };
            let Some(status) = status else {
                count = count.saturating_sub(1);
                continue;
            };

            let definition = definitions.get(&*outputs::items(task).name);
            let definition = definition.and_then(|text| serde_json::from_str(text).ok());
            let is_cancelled = is_gone && status.end.is_none();
            found.push(Output { task, definition, status, is_cancelled, last, items });
        }
        Ok((count, found))
    }

    /// Reads the columns `name` and `text` of the rows of `from`.
    async fn texts_by_name(
        &self,
        name: &str,
        text: &str,
        from: &str,
        object: &[&str],
    ) -> Result<BTreeMap<String, String>, Error> {
        let fields = format!("'name', {name}, 'text', CAST({text} AS TEXT)");
        let rows: Vec<Named> = self.rows(&fields, from, object).await?;
        Ok(rows.into_iter().map(|row| (row.name, row.text)).collect())
    }

    /// The offset of the last entry of an output, and the last items of that entry's attempt.
    async fn last_items(&self, object: [&str; 3], task: MessageId) -> Result<(Option<Offset>, Vec<EntryStart>), Error> {
        let [namespace, kind, key] = object;
        let name = outputs::items(task).name;
        let definition_place = outputs::definition_place().0;

        let fields = self.entry_fields();
        let from = format!(
            "FROM stored_entries WHERE {OF_LIFE} AND name = $4 AND place > $5 ORDER BY place DESC LIMIT {MAX_ITEMS}"
        );
        let mut entries: Vec<EntryStart> =
            self.rows(&fields, &from, &[namespace, kind, key, &name, &definition_place]).await?;
        let last = entries.first().and_then(|entry| Offset::at(&entry.place()));

        // The marker at the start of the attempt has the number 0. Entries before it belong to earlier attempts.
        let is_item = |entry: &&EntryStart| Offset::at(&entry.place()).is_some_and(|it| it.number > 0);
        entries.truncate(entries.iter().take_while(is_item).count());
        entries.reverse();
        Ok((last, entries))
    }
}
