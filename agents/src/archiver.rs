//! Moves oplog entries to the archive layer for all agents of an executor, and removes unused objects from the archive.
//!
//! It limits how many moves run at a time, and counts and logs their outcomes.

use super::agent::Surroundings;
use super::oplog_health::StoreCall;
use leasehold_model::fence::Admitted;
use leasehold_model::{AgentId, ShardId, Tick};
use leasehold_persistence::oplog::layers::{Archive, Moved, Swept, Upto};
use leasehold_persistence::oplog::{Append, EntryIndex, Error, Writer};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How many moves an executor runs at a time. Each takes part of a core and of the store's capacity.
const MOVES: usize = 2;

/// How long one move may take, including the upload to blob storage.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Agents per page of the store's list.
const PAGE: u32 = 256;

/// The least time between two logged failures. All failures are counted.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// An executor's access to the archive layer. Clones share their limit on moves.
#[derive(Clone)]
pub struct Archiver {
    archive: Arc<dyn Archive>,
    moves: Arc<Semaphore>,
    /// When a failure was logged last; 0: never.
    warned: Arc<AtomicU64>,
}

impl Archiver {
    /// For one executor.
    #[must_use]
    pub fn new(archive: Arc<dyn Archive>) -> Self {
        Self { archive, moves: Arc::new(Semaphore::new(MOVES)), warned: Arc::default() }
    }

    /// Moves one chunk, as soon as fewer than [`MOVES`] other moves run.
    pub(super) async fn archive(
        &self,
        agent: &AgentId,
        shard: ShardId,
        writer: Writer,
        upto: Upto,
    ) -> Result<Moved, Error> {
        // The semaphore is never closed. The wait for it does not count against the deadline.
        let _turn = self.moves.acquire().await;
        let moved = timeout(MOVE_TIMEOUT, self.archive.archive(agent, shard, writer, upto)).await;
        moved.unwrap_or_else(|_| Err(late(MOVE_TIMEOUT)))
    }

    /// Appends straight to the archive layer. A caller waits for this append, so it does not queue behind the moves. It
    /// has no timeout of its own: the agent applies the deadline of a store call.
    pub(super) async fn append(&self, shard: ShardId, append: Append) -> Result<EntryIndex, Error> {
        self.archive.append_straight(shard, append).await
    }

    /// Whether a failure is to be logged now.
    fn warns(&self, now: Tick) -> bool {
        let last = self.warned.load(Ordering::Relaxed);
        let due = last == 0 || now.since(Tick(last)) >= WARN_EVERY;
        if due {
            self.warned.store(now.0.max(1), Ordering::Relaxed);
        }
        due
    }
}

/// Whether the error is temporary.
fn is_temporary(error: &Error) -> bool {
    matches!(error, Error::Unavailable(_) | Error::Unknown(_))
}

fn late(limit: Duration) -> Error {
    Error::Unknown(format!("no answer within {} s", limit.as_secs()))
}

impl Surroundings {
    /// Counts and logs how a move ended.
    pub(super) fn count_move(&self, shard: ShardId, agent: &AgentId, moved: &Result<Moved, Error>) {
        match moved {
            Ok(moved) => {
                self.metrics.archived_entries.inc_by(moved.entries);
                self.metrics.archived_bytes.inc_by(moved.stored);
                if moved.entries > 0 {
                    let Moved { entries, raw, stored, .. } = *moved;
                    tracing::debug!(%agent, shard = shard.0, entries, raw, stored, "entries are archived");
                }
            }
            // Another owner has claimed the oplog, or another move has taken these entries.
            Err(Error::Fenced { .. } | Error::IndexConflict { .. }) => {}
            Err(error @ (Error::Unavailable(_) | Error::Unknown(_) | Error::Corrupt { .. } | Error::Invalid(_))) => {
                self.metrics.count_archive_failure("move");
                if self.archiver.as_ref().is_some_and(|archiver| archiver.warns(self.clock.now())) {
                    tracing::warn!(%agent, shard = shard.0, %error, "entries cannot be archived: they stay where they are, and it is tried again");
                }
            }
        }
    }

    /// Archives all entries of `agent`, or of every suspended agent of the shard.
    ///
    /// Returns `false` if the store is unavailable, and the move is to be tried again.
    pub(super) async fn archive_suspended(&self, held: Admitted, agent: Option<AgentId>) -> bool {
        if let Some(agent) = agent {
            return self.archive_rest(held, &agent).await;
        }

        let mut after = None;
        loop {
            let asked = self.store.agents(held.shard, after.as_ref(), PAGE);
            let page = Self::timed(self.store_timeout, asked).await;
            self.note(StoreCall::Agents, held.shard, None, page.as_ref().map(drop));
            let page = match page {
                Ok(page) => page,
                Err(error) => return !is_temporary(&error),
            };

            for (agent, _) in page.iter().filter(|(_, running)| !running) {
                if !self.archive_rest(held, agent).await {
                    return false;
                }
            }

            match page.into_iter().nth(PAGE as usize - 1) {
                Some((last, _)) => after = Some(last),
                None => return true,
            }
        }
    }

    /// Archives all entries of one suspended agent. Returns `false` if that is to be tried again.
    ///
    /// The oplog is not claimed for this. Each move is made in the name of the recorded writer, so it is refused if the agent
    /// has been opened meanwhile. The agent then archives its entries itself.
    async fn archive_rest(&self, held: Admitted, agent: &AgentId) -> bool {
        let Some(archiver) = &self.archiver else { return true };
        let all = Upto { index: EntryIndex(u64::MAX), least: 1 };

        while self.fence.admit(self.clock.now(), held.shard) == Ok(held) {
            let recorded = match Self::timed(self.store_timeout, self.store.recorded(agent)).await {
                Ok(Some(recorded)) if recorded.epoch <= held.epoch => recorded,
                Ok(_) => return true,
                Err(error) => return !is_temporary(&error),
            };

            let moved = archiver.archive(agent, held.shard, recorded, all).await;
            self.count_move(held.shard, agent, &moved);
            match moved {
                Ok(Moved { entries: 1.., .. }) => {}
                Ok(_) => return true,
                Err(error) => return !is_temporary(&error),
            }
        }
        true
    }

    /// Removes the archived objects that no oplog refers to, in those of these shards that are still held.
    pub(super) async fn sweep_archive(&self, mut held: Vec<Admitted>) {
        let Some(archiver) = &self.archiver else { return };

        // Each new epoch gives another order. So if restarts keep cutting sweeps short, no shard is always left out.
        held.sort_by_key(|admitted| xxh3_64_with_seed(&admitted.shard.0.to_le_bytes(), admitted.epoch.get()));

        for admitted in held {
            if self.fence.admit(self.clock.now(), admitted.shard) != Ok(admitted) {
                continue;
            }
            let shard = admitted.shard;
            match archiver.archive.sweep_shard(shard).await {
                Ok(swept) => {
                    self.metrics.swept_objects.inc_by(swept.deleted);
                    if swept.deleted > 0 {
                        let Swept { seen, deleted } = swept;
                        tracing::info!(
                            shard = shard.0,
                            seen,
                            deleted,
                            "objects that nobody needs are removed from the archive"
                        );
                    }
                }
                Err(error) => {
                    self.metrics.count_archive_failure("sweep");
                    if archiver.warns(self.clock.now()) {
                        tracing::warn!(shard = shard.0, %error, "the archive cannot be swept: what nobody needs stays for now");
                    }
                }
            }
        }
    }
}
