//! The faults that tests can inject into a call of a store in memory.

use crate::oplog::{Error, Gate};
use std::time::Duration;

/// What happens to one call.
#[derive(Debug, Clone)]
pub enum Fault {
    /// The call waits this long before it is applied.
    DelayBefore(Duration),
    /// The call is applied at once, and its answer is delayed this long.
    DelayAfter(Duration),
    /// The call is applied only once the gate is released.
    HoldBefore(Gate),
    /// The call is applied at once, and its answer waits for the gate.
    HoldAfter(Gate),
    /// The call is not applied, and fails with `Unavailable`.
    Refuse,
    /// The call is not applied, and fails with `Unknown`.
    LoseRequest,
    /// The call is applied, and fails with `Unknown`.
    LoseAnswer,
}

/// Runs `call` with `fault` injected.
pub(crate) async fn carried_out<T>(
    fault: Option<Fault>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match &fault {
        Some(Fault::Refuse) => return Err(Error::Unavailable("refused by the test's script".into())),
        Some(Fault::LoseRequest) => return Err(Error::Unknown("the request was lost by the test's script".into())),
        Some(Fault::DelayBefore(span)) => tokio::time::sleep(*span).await,
        Some(Fault::HoldBefore(gate)) => gate.pass().await,
        Some(Fault::DelayAfter(_) | Fault::HoldAfter(_) | Fault::LoseAnswer) | None => {}
    }
    let outcome = call.await;
    match &fault {
        Some(Fault::LoseAnswer) => return Err(Error::Unknown("the answer was lost by the test's script".into())),
        Some(Fault::DelayAfter(span)) => tokio::time::sleep(*span).await,
        Some(Fault::HoldAfter(gate)) => gate.pass().await,
        Some(Fault::Refuse | Fault::LoseRequest | Fault::DelayBefore(_) | Fault::HoldBefore(_)) | None => {}
    }
    outcome
}
