//! The router's cache of connections to executors and to other gateways.
//!
//! Each address is dialled once for each lane (see [`crate::cores`]). When the cache is full, the address that was
//! used least recently makes room.

use super::request::Request;
use crate::cores::{LANES, lane};
use crate::router::tunnels::Registry;
use leasehold_model::Address;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{InvocationAnswer, Owner};
use leasehold_rpc::invoker::Invoker;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// Makes connections to executors.
pub trait ExecutorDialer: Send + Sync + 'static {
    /// A connection to the executor at `address`. It connects lazily, so `dial` does not block. If nobody listens
    /// there, the first call on the connection fails, and not `dial`. The connection reconnects by itself.
    ///
    /// # Errors
    /// When no connection to such an address can ever be made.
    fn dial(&self, address: &Address) -> Result<Arc<dyn Invoker>, CallError>;
}

impl<F> ExecutorDialer for F
where
    F: Fn(&Address) -> Result<Arc<dyn Invoker>, CallError> + Send + Sync + 'static,
{
    fn dial(&self, address: &Address) -> Result<Arc<dyn Invoker>, CallError> {
        self(address)
    }
}

/// The connections to one address.
struct Cached {
    lanes: [Option<Arc<dyn Invoker>>; LANES],
    /// The value of `Cache::uses` when this address was last used.
    used: u64,
}

#[derive(Default)]
struct Cache {
    by_address: BTreeMap<Address, Cached>,
    /// Counts all look-ups. It is the clock by which the least recently used address is found.
    uses: u64,
}

pub(super) struct Connections {
    dialer: Arc<dyn ExecutorDialer>,
    most: usize,
    cache: Mutex<Cache>,
    /// Set in a gateway that holds tunnels.
    pub(super) tunnels: OnceLock<Arc<Registry>>,
}

impl Connections {
    pub(super) fn new(dialer: Arc<dyn ExecutorDialer>, most: usize) -> Self {
        Self { dialer, most: most.max(1), cache: Mutex::default(), tunnels: OnceLock::new() }
    }

    /// Calls `owner` at its address. The call carries the owner's id, so another executor that has taken over the
    /// address will not run it.
    pub(super) async fn send(
        &self,
        owner: &Owner,
        request: Request,
        within: Duration,
    ) -> Result<InvocationAnswer, CallError> {
        let connection = self.executor(&owner.address)?;
        let only_to_owner = connection.only(owner.executor);
        request.send(&*only_to_owner.unwrap_or(connection), within).await
    }

    /// Calls an `owner` that is behind a tunnel. If this process holds the owner's tunnel, that tunnel is used,
    /// whatever the routing table says. Otherwise the gateway at the owner's address relays the call.
    pub(super) async fn send_through_tunnel(
        &self,
        owner: &Owner,
        request: Request,
        within: Duration,
    ) -> Result<InvocationAnswer, CallError> {
        let tunnels = self.tunnels.get();
        if let Some(tunnels) = tunnels {
            if let Some(link) = tunnels.get(owner.executor) {
                return request.send(link.agents()?, within).await;
            }
            if tunnels.address == owner.address {
                return Err(tunnels.not_here());
            }
        }

        let gateway = self.executor(&owner.address)?;
        let relayed = gateway.relayed(owner.executor, tunnels.map(|tunnels| &tunnels.credential));
        match request.send(&*relayed.unwrap_or(gateway), within).await {
            // The other gateway's table may not list this one as a member yet, so the call is worth repeating.
            Err(CallError::Refused(Refusal::BadCredential(_))) if tunnels.is_some() => Err(CallError::unreachable(
                format!("gateway {} does not accept this gateway's credentials", owner.address),
            )),
            answer => answer,
        }
    }

    /// The connection to `address` in the calling thread's lane. Dials it if there is none yet.
    fn executor(&self, address: &Address) -> Result<Arc<dyn Invoker>, CallError> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.uses += 1;
        let used = cache.uses;

        if let Some(cached) = cache.by_address.get_mut(address) {
            cached.used = used;
            return Ok(Arc::clone(match &mut cached.lanes[lane()] {
                Some(executor) => executor,
                undialled => undialled.insert(self.dialer.dial(address)?),
            }));
        }

        let executor = self.dialer.dial(address)?;
        if cache.by_address.len() >= self.most {
            let oldest = cache.by_address.iter().min_by_key(|(_, cached)| cached.used);
            if let Some(oldest) = oldest.map(|(address, _)| address.clone()) {
                // Calls in flight keep their connection; it closes with the last of them.
                cache.by_address.remove(&oldest);
            }
        }

        let mut lanes: [Option<Arc<dyn Invoker>>; LANES] = Default::default();
        lanes[lane()] = Some(Arc::clone(&executor));
        cache.by_address.insert(address.clone(), Cached { lanes, used });
        Ok(executor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use leasehold_model::message::Invocation;
    use std::sync::atomic::{AtomicUsize, Ordering};

    struct Nobody;

    #[async_trait]
    impl Invoker for Nobody {
        async fn invoke(&self, _: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
            Err(CallError::unreachable("nobody"))
        }
    }

    #[test]
    fn an_address_is_dialled_once_and_the_least_recently_used_connection_makes_room() {
        let dialled = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&dialled);
        let dialer = move |_: &Address| {
            counted.fetch_add(1, Ordering::SeqCst);
            Ok(Arc::new(Nobody) as Arc<dyn Invoker>)
        };
        let connections = Connections::new(Arc::new(dialer), 2);
        let dial = |port: u16| {
            let address = Address::new(format!("host:{port}")).unwrap();
            assert!(connections.executor(&address).is_ok());
            dialled.load(Ordering::SeqCst)
        };
        assert_eq!([dial(1), dial(2), dial(1)], [1, 2, 2]);
        assert_eq!(dial(3), 3, "2 made room");
        assert_eq!(dial(1), 3, "1 was used since and stayed");
        assert_eq!(dial(2), 4);
    }
}
