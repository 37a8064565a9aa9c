//! Sends an [`Upload`] to the owner of its object.

use super::{Client, checked, mixed_up};
use crate::import::{Expected, Import, PART_BYTES, PartContent, Upload};
use crate::wire::{Answer, Wants};
use leasehold_objects_storage::Error;
use std::time::Duration;

impl Client {
    /// Stages the entries that `upload` has got since the last call.
    ///
    /// # Errors
    /// The object has not changed, and the call may be repeated.
    pub async fn stage(&self, upload: &mut Upload, timeout: Duration) -> Result<(), Error> {
        let entries = PartContent::Entries(upload.unstaged.entries.as_slice().into());
        self.stage_part(upload, entries, timeout).await
    }

    async fn stage_part(&self, upload: &mut Upload, content: PartContent, timeout: Duration) -> Result<(), Error> {
        let part = upload.next_part(content);
        match self.send(&self.0.calls, upload.id.clone(), Wants::Stage(part.clone()), checked(timeout)?).await {
            Ok(Answer::Heard) => {
                upload.note_staged(&part);
                Ok(())
            }
            Ok(_) => Err(mixed_up()),
            // Nobody sees a staged part, so it does not matter whether this one is stored.
            Err(Error::OutcomeUnknown(why)) => Err(Error::Unreachable(why)),
            Err(error) => Err(error),
        }
    }

    /// Has the owner store the object of `upload` in the place of the `expected` one. Returns `false`, and changes
    /// nothing, if the owner has another.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if it may be stored. The call may be repeated after any error.
    pub async fn import(&self, upload: &mut Upload, expected: &Expected, timeout: Duration) -> Result<bool, Error> {
        let text = loop {
            let encode = || serde_json::to_string(&upload.unstaged).expect("its maps have text as keys");
            let text = upload.text.get_or_insert_with(encode);
            if text.len() <= PART_BYTES {
                break text.as_str().into();
            }
            let piece = PartContent::Text(text[..text.floor_char_boundary(PART_BYTES)].into());
            self.stage_part(upload, piece, timeout).await?;
        };

        let import = Import { expected: expected.clone(), staged: upload.staged, text };
        let answer = self.send(&self.0.calls, upload.id.clone(), Wants::Import(import), checked(timeout)?).await?;
        if let Answer::Operated(is_stored) = answer { Ok(is_stored) } else { Err(mixed_up()) }
    }
}
