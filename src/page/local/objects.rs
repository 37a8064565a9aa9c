//! The local page's routes that read objects. Each part of a view has its own request, so a slow one delays no other.

use super::{Error, Local, Parameters, Shared, parameters};
use crate::operator::namespace::{Namespace, unread};
use crate::operator::show::{self, Shown};
use crate::operator::{kept, list, object_id, usage};
use axum::Json;
use axum::response::{IntoResponse, Response};
use leasehold_model::InvalidValue;
use leasehold_objects_storage::limits::{self, MAX_KEY_BYTES};
use leasehold_persistence::objects::inspect::{
    Extent, MAX_STATE_CHARS, Period, Selection, WorkCounts, WorkSelection, WorkState,
};
use serde::Deserialize;
use serde_json::{Value, json};

/// The rows of one page.
const ROWS: u32 = 50;
/// The most items of each list of one object.
const MAX_ITEMS: u32 = 1000;
/// How much of a state is read until the viewer asks for all of it.
const FOLDED_STATE_CHARS: u32 = 16 << 10;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ListQuery {
    kind: String,
    prefix: String,
    after: String,
    changed_since_ms: Option<i64>,
    changed_before_ms: Option<i64>,
}

impl ListQuery {
    fn selection(&self) -> Result<Selection<'_>, Error> {
        for (field, text) in [("prefix", &self.prefix), ("after", &self.after)] {
            if !text.is_empty() {
                limits::check_text(field, text, MAX_KEY_BYTES).map_err(usage)?;
            }
        }
        let changed = Period { since: self.changed_since_ms, before: self.changed_before_ms };
        Ok(Selection { prefix: &self.prefix, after: &self.after, changed, limit: ROWS })
    }
}

pub(super) async fn kinds(local: Shared, query: Parameters<ListQuery>) -> Result<Json<Value>, Error> {
    let query = parameters(query)?;
    let selection = query.selection()?;
    Ok(Json(list::kinds(&local.connections.database().await?, selection).await?.report))
}

pub(super) async fn keys(local: Shared, query: Parameters<ListQuery>) -> Result<Json<Value>, Error> {
    let query = parameters(query)?;
    let selection = query.selection()?;
    limits::check_name("kind", &query.kind).map_err(usage)?;
    Ok(Json(list::keys(&local.connections.database().await?, &query.kind, selection).await?.report))
}

pub(super) async fn rooms(local: Shared, query: Parameters<ListQuery>) -> Result<Json<Value>, Error> {
    let query = parameters(query)?;
    let selection = query.selection()?;
    limits::check_name("kind", &query.kind).map_err(usage)?;

    let namespace = local.connections.namespace().await?;
    let (rooms, _) = list::rooms(&namespace, local.options.https.clone(), &query.kind, selection).await?;
    Ok(Json(rooms.report))
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    State,
    WholeState,
    Entries,
    Work,
    Outputs,
    Owner,
}

#[derive(Deserialize)]
pub(super) struct ObjectQuery {
    kind: String,
    key: String,
    part: Part,
    limit: Option<u32>,
}

/// The JSON of `objects show`, with one part filled in.
pub(super) async fn object(local: Shared, query: Parameters<ObjectQuery>) -> Result<Response, Error> {
    let ObjectQuery { kind, key, part, limit } = parameters(query)?;
    let id = object_id(&kind, &key)?;
    let limit = limit.unwrap_or(10);
    if !(1..=MAX_ITEMS).contains(&limit) {
        return Err(InvalidValue::new("limit", limit, "1 to 1000").into());
    }

    let mut extent = Extent::default();
    let mut https = None;
    match part {
        Part::State => extent.state_chars = Some(FOLDED_STATE_CHARS),
        Part::WholeState => extent.state_chars = Some(MAX_STATE_CHARS),
        Part::Entries => extent.entries = Some(limit),
        Part::Work => extent.sent = Some(limit),
        Part::Outputs => extent.outputs = Some(limit),
        Part::Owner => https = Some(local.options.https.clone()),
    }

    let connections = &local.connections;
    let namespace = if https.is_some() { connections.namespace().await? } else { connections.database().await? };
    let shown = Shown::read(&namespace, &id, extent, https).await?;
    Ok(Json(show::json::of(&shown).with_values_as_text()).into_response())
}

pub(super) async fn counts(local: Shared) -> Result<Json<WorkCounts>, Error> {
    let Namespace { name, inspector, .. } = local.connections.database().await?;
    Ok(Json(inspector.work_counts(&name, now()).await.map_err(unread)?))
}

pub(super) async fn failures(local: Shared) -> Result<Json<Value>, Error> {
    work(&local, WorkSelection::Failures).await
}

pub(super) async fn kept_messages(local: Shared) -> Result<Json<Value>, Error> {
    let found = kept::some(&local.connections.database().await?, ROWS + 1).await?;
    let items = Vec::from_iter(found.iter().take(ROWS as usize).map(kept::json));
    Ok(Json(json!({ "has_more": found.len() > items.len(), "items": items })))
}

#[derive(Deserialize)]
pub(super) struct TasksQuery {
    kind: String,
    task: String,
    state: WorkState,
}

pub(super) async fn tasks(local: Shared, query: Parameters<TasksQuery>) -> Result<Json<Value>, Error> {
    let TasksQuery { kind, task, state } = parameters(query)?;
    limits::check_name("kind", &kind).map_err(usage)?;
    limits::check_name("task", &task).map_err(usage)?;
    work(&local, WorkSelection::Tasks(&kind, &task, state)).await
}

async fn work(local: &Local, selection: WorkSelection<'_>) -> Result<Json<Value>, Error> {
    let Namespace { name, inspector, .. } = local.connections.database().await?;
    let rows = inspector.work(&name, selection, now(), ROWS + 1).await.map_err(unread)?;
    let items = Vec::from_iter(rows.iter().take(ROWS as usize).map(show::json::work));
    Ok(Json(json!({ "has_more": rows.len() > items.len(), "items": items })))
}

fn now() -> i64 {
    chrono::Utc::now().timestamp_millis()
}
