//! Keeps a leader that runs on a copy of the database from calling the witnesses of the original cluster.
//!
//! A *witness* is a manager that can extend executors' leases while no leader can. The leases in the copied database
//! still name the original cluster's witnesses, and even polling those can do harm. A poll can make them refuse
//! executors. If it carries a later PostgreSQL timeline, it also stops the original cluster's leader. So a witness is
//! called only if it is known to belong to this cluster.

use async_trait::async_trait;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, Poll, PollAnswer};
use leasehold_persistence::election::Roster;
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;

/// Calls only the witnesses that this manager's own settings list, or that use its store.
pub(super) struct ProvenWitnesses {
    pub inner: Arc<dyn Witnesses>,
    pub listed: Vec<Address>,
    pub roster: Arc<dyn Roster>,
}

impl ProvenWitnesses {
    async fn check(&self, witness: &Address) -> Result<(), CallError> {
        if self.listed.contains(witness) {
            return Ok(());
        }
        let live = self.roster.live_managers().await.map_err(CallError::unreachable)?;
        if live.contains(witness) {
            return Ok(());
        }

        let why = "it is not asked, because it is neither in --peers nor seen to use this database";
        Err(CallError::unreachable(why))
    }
}

#[async_trait]
impl Witnesses for ProvenWitnesses {
    async fn extend(&self, request: ExtensionRequest) -> Result<ExtensionAnswer, CallError> {
        self.check(&request.witness).await?;
        self.inner.extend(request).await
    }

    async fn poll(&self, poll: Poll) -> Result<PollAnswer, CallError> {
        self.check(&poll.witness).await?;
        self.inner.poll(poll).await
    }
}
