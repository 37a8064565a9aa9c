//! Calls to witnesses: the managers that extend leases while no leader grants them.
//!
//! Unlike other calls to managers, each goes to the one manager that it names, whether that leads or not.

use crate::channel::{Channel, Dialer, KeptNames};
use crate::client::{send, unusable};
use crate::manager::unknown_method;
use crate::wire::manager_service_client::ManagerServiceClient;
use crate::{decode, encode, status};
use async_trait::async_trait;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::protocol::Grant;
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, MAX_LEASE, Poll, PollAnswer, Witnessing};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use tonic::Status;

/// The most connections that are kept: enough for three different lists of five witnesses each.
const MAX_CHANNELS: usize = 15;

/// Witnesses, as executors and leaders see them. The caller bounds the time of each call.
#[async_trait]
pub trait Witnesses: Send + Sync + 'static {
    /// `ExtendLease`.
    async fn extend(&self, request: ExtensionRequest) -> Result<ExtensionAnswer, CallError>;

    /// `PollWitness`.
    async fn poll(&self, poll: Poll) -> Result<PollAnswer, CallError>;
}

/// Witnesses over the network. Each is dialled by the first call to it. Dropping this closes the connections.
#[derive(Debug)]
pub struct WitnessClient {
    dialer: Dialer,
    channels: Mutex<BTreeMap<Address, Channel>>,
}

impl WitnessClient {
    /// Dials with `dialer`.
    #[must_use]
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer, channels: Mutex::default() }
    }

    fn channel(&self, witness: &Address) -> Channel {
        let mut channels = lock(&self.channels);
        if channels.len() >= MAX_CHANNELS && !channels.contains_key(witness) {
            channels.clear();
        }
        channels.entry(witness.clone()).or_insert_with(|| self.dialer.dial(witness)).clone()
    }
}

#[async_trait]
impl Witnesses for WitnessClient {
    async fn extend(&self, request: ExtensionRequest) -> Result<ExtensionAnswer, CallError> {
        let mut client = ManagerServiceClient::new(self.channel(&request.witness).inner);
        let call = move |request| async move { client.extend_lease(request).await };
        send(encode::witness::extension_request(request), MAX_LEASE, call).await.map(decode::witness::extension_answer)
    }

    async fn poll(&self, poll: Poll) -> Result<PollAnswer, CallError> {
        let mut client = ManagerServiceClient::new(self.channel(&poll.witness).inner);
        let call = move |request| async move { client.poll_witness(request).await };
        decode::witness::poll_answer(send(encode::witness::poll(poll), MAX_LEASE, call).await?).map_err(unusable)
    }
}

/// Dials managers for one client. While witnesses extend an executor's lease, its renewals share the connections to
/// those witnesses, so that an outage does not use up the managers' connections.
pub(crate) struct ManagerDialer {
    dialer: Dialer,
    witnesses: Mutex<Weak<WitnessClient>>,
    /// Keeps the names of the configured managers looked up.
    _configured: KeptNames,
    granted: Mutex<GrantedWitnesses>,
}

/// The witnesses of the last grant that named any.
#[derive(Default)]
struct GrantedWitnesses {
    addresses: Vec<Address>,
    /// Keeps their names looked up.
    _names: KeptNames,
}

impl ManagerDialer {
    pub fn new(dialer: Dialer, configured: &[Address]) -> Self {
        Self {
            _configured: dialer.keep_names(configured),
            dialer,
            witnesses: Mutex::default(),
            granted: Mutex::default(),
        }
    }

    /// Looks up the names of the witnesses in `grant` now, because there is no time for that when they are needed.
    pub fn note(&self, grant: &Grant) {
        let Witnessing::On(terms) = &grant.witnessing else { return };
        let witnesses = terms.managers.addresses();
        let mut granted = lock(&self.granted);
        if witnesses != granted.addresses {
            *granted = GrantedWitnesses { addresses: witnesses.to_vec(), _names: self.dialer.keep_names(witnesses) };
        }
    }

    pub fn listed_managers(&self) -> MutexGuard<'_, Vec<Address>> {
        lock(&self.dialer.listed_managers)
    }

    pub fn dial(&self, manager: &Address) -> Channel {
        let shared = lock(&self.witnesses).upgrade().and_then(|client| lock(&client.channels).get(manager).cloned());
        shared.unwrap_or_else(|| self.dialer.dial(manager))
    }

    /// A new client for calls to witnesses. It is `None` if connections go through a gateway, because the gateway then
    /// chooses the manager, and a witness must be called at its own address.
    pub fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        if !self.dialer.is_direct() {
            return None;
        }
        let client = Arc::new(WitnessClient::new(self.dialer.clone()));
        *lock(&self.witnesses) = Arc::downgrade(&client);
        Some(client)
    }
}

/// The refusal by a manager that is no witness.
pub(crate) fn not_a_witness() -> Status {
    status::status(&unknown_method("being a witness; set leadership.standby_grpc = redirect"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(abort_or_recover)
}
