//! Released shapes of the client, as adapters of their successors.

use super::{Output, Remote, TaskRef};
use crate::Error;
use futures::Stream;
use serde::de::DeserializeOwned;

impl<T> Remote<T> {
    /// Like its successor [`output_of`](Self::output_of), but reads a task of any definition. Do not give it an id, a name
    /// or a cursor from a user who may not see the outputs of all the object's tasks.
    ///
    /// # Errors
    /// As [`output_of`](Self::output_of).
    pub async fn output<V: DeserializeOwned + Send + Sync + 'static>(
        &self,
        task: TaskRef<'_>,
        after: Option<&str>,
    ) -> Result<impl Stream<Item = Result<Output<V>, Error>> + Send + Unpin + use<T, V>, Error> {
        self.read_output(None, task, after).await
    }
}
