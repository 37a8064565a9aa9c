//! The strikes in the database. They are one row of the table of breakers, under a name that no kind can have.
//!
//! An older release reads that row as an empty breaker, and never writes it.

use super::rules::Strikes;
use crate::Routine;
use leasehold_persistence::objects::{Error, ObjectStore};

/// How often a change is tried while other executors keep changing the row.
const MAX_SWAPS: usize = 16;

fn row() -> Routine {
    Routine { kind: "#strikes".into(), method: None }
}

/// The strikes, and the text that they were read from.
async fn read_row(store: &dyn ObjectStore, namespace: &str) -> Result<(Strikes, Option<String>), Error> {
    let mut rows = store.breakers(namespace).await?.into_iter();
    let Some((_, text)) = rows.find(|(routine, _)| *routine == row()) else { return Ok(Default::default()) };

    let strikes = serde_json::from_str(&text).unwrap_or_else(|error| {
        tracing::warn!(%error, "the row #strikes of the table breakers cannot be read, and counts as empty");
        Strikes::default()
    });
    Ok((strikes, Some(text)))
}

pub(super) async fn read(store: &dyn ObjectStore, namespace: &str) -> Result<Strikes, Error> {
    Ok(read_row(store, namespace).await?.0)
}

/// Applies `change` by a compare-and-swap, and returns the result. A change that changes nothing makes no table.
pub(super) async fn change(
    store: &dyn ObjectStore,
    namespace: &str,
    change: impl Fn(&mut Strikes),
) -> Result<Strikes, Error> {
    for _ in 0..MAX_SWAPS {
        let (old, old_text) = read_row(store, namespace).await?;
        let mut new = old.clone();
        change(&mut new);

        let text = serde_json::to_string(&new).expect("it has only texts and numbers");
        if new == old || store.swap_breaker(namespace, &row(), old_text.as_deref(), &text).await? {
            return Ok(new);
        }
    }
    Err(Error::Unavailable("other executors keep changing the strikes".to_owned()))
}
