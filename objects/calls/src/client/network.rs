//! Replaces HTTP in a test that runs several executors in one process, so that the test can lose requests and answers.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::StatusCode;

/// Takes requests to [`Calls::serve`](crate::Calls::serve) of another executor in this process.
pub trait TestNetwork: Send + Sync {
    /// Sends one request to the owner of `key`.
    fn post(&self, key: &str, proof: String, body: Bytes) -> BoxFuture<'static, Posted>;
}

/// What has become of a request.
#[derive(Debug)]
pub enum Posted {
    /// The owner has answered.
    Answered(StatusCode, String),
    /// It has reached nobody, and never will.
    NotSent,
    /// It may have arrived, or may yet.
    Unanswered,
}
