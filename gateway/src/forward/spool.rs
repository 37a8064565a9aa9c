//! Temporary files that hold uploads until their length is known (`route.buffer_uploads`).
//!
//! The files share a limited space. They have no names, so nothing is left after a crash.

use crate::problem::Problem;
use axum::body::Bytes;
use axum::http::StatusCode;
use futures::{Stream, stream};
use leasehold_model::error::Refusal;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

/// Space is reserved in steps of this many bytes. Each file takes at least one step, so the limit on space also limits
/// the number of open files.
const MIB: u64 = 1024 * 1024;
/// Bytes that are read at once.
const PIECE: u64 = 64 * 1024;

/// The space that all files of a gateway share.
pub(super) struct Spool {
    limit_mib: u32,
    free_mib: Arc<Semaphore>,
}

/// A file with the first bytes of one body. Dropping it frees its space.
pub(super) struct SpoolFile {
    file: File,
    length: u64,
    space: OwnedSemaphorePermit,
}

impl Spool {
    pub(super) fn new(limit_mib: u32) -> Self {
        Self { limit_mib, free_mib: Arc::new(Semaphore::new(limit_mib as usize)) }
    }

    /// Appends `bytes` to `file`, or to a new one.
    pub(super) async fn append(&self, file: Option<SpoolFile>, bytes: Vec<u8>) -> Result<SpoolFile, Problem> {
        let start = file.as_ref().map_or(0, SpoolFile::length);
        let held_mib = file.as_ref().map_or(0, |it| it.space.num_permits() as u32);
        let length = start + bytes.len() as u64;
        let mut space = self.reserve(length, held_mib)?;

        let written = blocking(move || {
            let file = match file {
                Some(earlier) => {
                    space.merge(earlier.space);
                    earlier.file
                }
                None => tempfile::tempfile()?,
            };
            file.write_all_at(&bytes, start)?;
            Ok(SpoolFile { file, length, space })
        });

        written.await.map_err(|error| {
            let folder = std::env::temp_dir();
            tracing::warn!(%error, folder = %folder.display(), "an upload cannot be buffered; make room, or set TMPDIR");
            Problem::refused(&Refusal::StoreUnavailable { why: format!("the gateway cannot buffer the body: {error}") })
        })
    }

    /// Takes the additional space that a file needs to grow to `length` bytes. The file has `held_mib` already.
    fn reserve(&self, length: u64, held_mib: u32) -> Result<OwnedSemaphorePermit, Problem> {
        let limit = self.limit_mib;
        let Some(needed_mib) = u32::try_from(length.div_ceil(MIB)).ok().filter(|needed| *needed <= limit) else {
            let detail = format!("the body is over {limit} MiB; send Content-Length, or raise route.buffer_space_mib");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "BODY_TOO_LARGE", detail));
        };

        Arc::clone(&self.free_mib).try_acquire_many_owned(needed_mib - held_mib).map_err(|_| {
            let resource = "MiB of buffered uploads".to_owned();
            let limit = u64::from(limit);
            Problem::refused(&Refusal::Overloaded { resource, used: limit, limit })
        })
    }
}

impl SpoolFile {
    pub(super) const fn length(&self) -> u64 {
        self.length
    }

    /// Streams the file's content. The file is dropped when its last piece has been read.
    pub(super) fn read(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::try_unfold(Some((self, 0)), |rest| async {
            let Some((file, start)) = rest else { return Ok(None) };
            blocking(move || {
                let end = file.length.min(start + PIECE);
                let mut piece = vec![0; (end - start) as usize];
                file.file.read_exact_at(&mut piece, start)?;
                let rest = if end < file.length { Some((file, end)) } else { None };
                Ok(Some((Bytes::from(piece), rest)))
            })
            .await
        })
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}
