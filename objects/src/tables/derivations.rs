//! Computes the rows of stored states, to fill or to check a derived table.
//!
//! This is background work, so it runs in short slices that each wait for a pass. It uses neither the cache nor any
//! key's queue, because a commit of the same object may be waiting for its answer.

use super::DerivedTable;
use crate::hangs::{Code, Role};
use crate::objects::Declared;
use crate::{Encoded, Error, MethodError, rest};
use leasehold_objects_calls::{Derivation, Derived};
use leasehold_objects_storage::strikes::Sort;
use leasehold_objects_storage::{ObjectId, Routine};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A slice begins no further object after this long.
const SLICE: Duration = Duration::from_millis(2);
/// An answer takes no further object once its rows have this size. The rest is asked for again.
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// One derivation, with the results that it has so far.
struct Work {
    kind: Arc<Declared>,
    table: DerivedTable,
    request: Derivation,
    results: Vec<Derived>,
    bytes: usize,
}

/// Begins to answer `request`. `kind` is its kind, if that is declared.
pub(crate) fn begin(kind: Option<Arc<Declared>>, request: Derivation) -> Result<(), Error> {
    let unknown =
        || Error::UnknownMethod(format!("the owner's release does not derive {} from {}", request.table, request.kind));
    let kind = kind.ok_or_else(unknown)?;
    let tables = &kind.codec.options.tables.derived;
    let table = tables.iter().find(|it| it.name() == &*request.table).ok_or_else(unknown)?.clone();

    tokio::spawn(Work { kind, table, request, results: Vec::new(), bytes: 0 }.run());
    Ok(())
}

impl Work {
    async fn run(mut self) {
        let cache = Arc::clone(&self.kind.cache);
        // No method can have this name.
        let method = Some(format!("#rows {}", self.table.name()).into());
        let routine = Routine { kind: self.request.kind.clone(), method };

        while self.next_state().is_some() {
            let (admit, admitted) = oneshot::channel();
            cache.background.queue(routine.clone(), cache.storage.now_ms(), move |pass| drop(admit.send(pass)));
            // Only the end of the runtime drops queued work.
            let Ok(pass) = admitted.await else { return };

            rest::before(pass).await.run(async { self.run_slice() }).await;
        }
        cache.calls.derived(self.request.number, self.results);
    }

    fn next_state(&self) -> Option<&(Arc<str>, Encoded)> {
        if self.bytes > MAX_ANSWER_BYTES {
            return None;
        }
        self.request.states.get(self.results.len())
    }

    fn run_slice(&mut self) {
        let began = Instant::now();
        while let Some((key, state)) = self.next_state() {
            let result = self.derive(key, state);
            if let Derived::Rows(text) = &result {
                self.bytes += text.len();
            }
            self.results.push(result);

            if began.elapsed() >= SLICE {
                return;
            }
        }
    }

    fn derive(&self, key: &Arc<str>, state: &Encoded) -> Derived {
        let object = ObjectId { kind: self.request.kind.clone(), key: key.clone() };
        let code = Code::new(&object, self.table.name(), Role::Work(Sort::Method));
        let function = AssertUnwindSafe(|| self.table.rows(&self.kind.codec, key, state));

        let caught = self.kind.cache.polls.run(&code, || catch_unwind(function));
        match caught.unwrap_or_else(|why| Err(MethodError::panic(&*why))) {
            Ok(rows) => Derived::Rows(rows.as_str().into()),
            Err(error) => Derived::Error(error.summary()),
        }
    }
}
