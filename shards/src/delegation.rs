//! Lets another process work on a shard that this process holds.
//!
//! This process cannot abort that work when the grace ends. So a [`Delegation`] blocks the release of the shard until
//! it is dropped.

use crate::handler::Objection;
use crate::tasks::Token;
use crate::{Lease, Lost, Over, Refusal};
use std::fmt;
use std::sync::Arc;

/// Keeps a shard from being released while another process may act on it, even after the grace has ended. See
/// [`Lease::delegate`].
pub struct Delegation {
    pub(crate) lease: Lease,
    pub(crate) _token: Arc<Token>,
}

impl Delegation {
    /// The lease that is delegated.
    #[must_use]
    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Reports that the other process has lost the shard. The lease is over at once. If the manager still counts this
    /// process as the owner, it assigns the shard again under a higher epoch.
    pub fn lose(&self, why: Lost) {
        let terms = &self.lease.0;
        let was_ended_now = self.lease.end(Over::Lost(why));
        let is_handing_over = terms.revoked.initialized();
        if was_ended_now && !is_handing_over {
            terms.member.refuse(terms.shard, terms.epoch, Refusal(Objection::Dropped));
        }
    }
}

impl fmt::Debug for Delegation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delegation").field(&self.lease).finish()
    }
}
