//! The call `GreetUnit`. A *unit* is one running `shard-manager up`, with its own manager. With this call, one unit
//! probes the manager of another unit, whether that manager leads or not.

use crate::channel::Channel;
use crate::client::{send, unusable};
use crate::wire::GreetUnitRequest;
use crate::wire::membership_service_client::MembershipServiceClient;
use crate::{decode, encode};
use leasehold_model::contact::Greeting;
use leasehold_model::error::CallError;
use std::time::Duration;

/// The unit that answers.
pub trait Greeter: Send + Sync {
    /// Answers another unit's greeting with this unit's own. It must not block.
    fn greet(&self, greeting: Greeting) -> Greeting;
}

/// Returns the answer of the unit at the other end of `channel`. The `padding` travels there and back.
///
/// # Errors
/// `Unreachable` if no connection was made.
pub async fn greet(
    channel: Channel,
    greeting: Greeting,
    padding: Vec<u8>,
    within: Duration,
) -> Result<Greeting, CallError> {
    let request = GreetUnitRequest { greeting: Some(encode::membership::greeting(greeting)), padding };
    let call = |request| async { MembershipServiceClient::new(channel.inner).greet_unit(request).await };
    decode::membership::greeting(send(request, within, call).await?.greeting).map_err(unusable)
}
