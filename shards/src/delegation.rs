//! A lease that another process acts on.

use crate::handler::Objection;
use crate::tasks::Token;
use crate::{Lease, Lost, Over, Refusal};
use std::fmt;
use std::sync::Arc;

/// Keeps a shard from being released, whatever the grace, while another process may act on it. See [`Lease::delegate`].
pub struct Delegation {
    pub(crate) lease: Lease,
    pub(crate) _token: Arc<Token>,
}

impl Delegation {
    /// The lease.
    #[must_use]
    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Reports that the other process has lost the shard. The lease is over at once. If the manager still counts this
    /// process as the owner, it assigns the shard again under a higher epoch.
    pub fn lose(&self, why: Lost) {
        let terms = &self.lease.0;
        if self.lease.end(Over::Lost(why)) && !terms.revoked.initialized() {
            terms.member.refuse(terms.shard, terms.epoch, Refusal(Objection::Dropped));
        }
    }
}

impl fmt::Debug for Delegation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delegation").field(&self.lease).finish()
    }
}
