//! The breakers in the database, and this process's copy of them. Each change is a compare-and-swap.

use super::rules::Breaker;
use crate::{Storage, lock};
use leasehold_persistence::objects::Error;
use leasehold_persistence::objects::messages::Routine;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum age of this process's copy, when it is used to decide that work may run.
pub(super) const FRESH: Duration = Duration::from_secs(1);
/// For this long after a read has failed, callers get its error instead of reading again.
const FAILURE_KEPT: Duration = Duration::from_millis(50);
/// How often a change is tried while other executors keep changing the same breaker.
const MAX_SWAPS: usize = 16;

#[derive(Default)]
pub(super) struct Stored {
    known: Mutex<HashMap<Routine, Version>>,
    /// When the last read ended, and how. It is locked during a read.
    last_read: tokio::sync::Mutex<Option<(Instant, Result<(), Error>)>>,
}

/// A breaker, and the text that it was read from.
#[derive(Clone, Default)]
pub(super) struct Version {
    pub breaker: Breaker,
    text: Option<String>,
}

impl Version {
    fn parse(routine: &Routine, text: String) -> Self {
        let breaker = serde_json::from_str(&text).unwrap_or_else(|error| {
            tracing::warn!(%routine, %error, "a row of the table breakers cannot be read, and counts as empty; delete it");
            Breaker::default()
        });
        Self { breaker, text: Some(text) }
    }
}

impl Storage {
    /// The breaker of `routine`, as it was less than `age` ago.
    pub(super) async fn breaker(&self, routine: &Routine, age: Duration) -> Result<Version, Error> {
        let Stored { known, last_read } = &self.breakers.stored;
        let mut last_read = last_read.lock().await;
        match &*last_read {
            Some((at, Ok(()))) if at.elapsed() < age => {}
            Some((at, Err(error))) if at.elapsed() < FAILURE_KEPT => return Err(error.clone()),
            Some(_) | None => {
                let parse = |(routine, text): (Routine, _)| (routine.clone(), Version::parse(&routine, text));
                let read = match self.store.breakers(&self.namespace).await {
                    Ok(rows) => {
                        *lock(known) = rows.into_iter().map(parse).collect();
                        Ok(())
                    }
                    Err(error) => Err(error),
                };
                *last_read = Some((Instant::now(), read.clone()));
                read?;
            }
        }

        let Version { breaker, text } = lock(known).get(routine).cloned().unwrap_or_default();
        Ok(Version { breaker: breaker.at(self.now_ms()), text })
    }

    /// Applies `change` to `old`, and stores the result. Returns `false` if the stored breaker is no longer `old`.
    pub(super) async fn swap_breaker(
        &self,
        routine: &Routine,
        old: &Version,
        change: impl FnOnce(&mut Breaker),
    ) -> Result<bool, Error> {
        let mut breaker = old.breaker.clone();
        change(&mut breaker);
        let text = serde_json::to_string(&breaker).expect("it has only numbers");

        let is_stored = self.store.swap_breaker(&self.namespace, routine, old.text.as_deref(), &text).await?;
        if is_stored {
            lock(&self.breakers.stored.known).insert(routine.clone(), Version { breaker, text: Some(text) });
        }
        Ok(is_stored)
    }

    /// Applies `change` to the stored breaker, and starts over if another executor changes that meanwhile.
    pub(super) async fn change_breaker(&self, routine: &Routine, change: impl Fn(&mut Breaker)) -> Result<(), Error> {
        for attempt in 0..MAX_SWAPS {
            let old = self.breaker(routine, if attempt == 0 { FRESH } else { Duration::ZERO }).await?;
            if self.swap_breaker(routine, &old, &change).await? {
                return Ok(());
            }
        }
        Err(Error::Unavailable(format!("other executors keep changing the breaker of {routine}")))
    }
}
