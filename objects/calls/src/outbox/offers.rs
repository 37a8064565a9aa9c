//! How many successors a delivery offers to its receiver. Those that cannot share its commit are read in vain.

use crate::owner::MAX_SUCCESSORS;
use hashlink::LruCache;
use leasehold_objects_storage::Routine;
use leasehold_persistence::objects::messages::Waiting;

const FIRST_OFFER: u32 = 32;
/// A method whose receiver took none, such as an async one, is offered some again after so many deliveries.
const RETRY_AFTER: u32 = 16;
const MAX_METHODS: usize = 1024;

enum Offer {
    Successors(u32),
    NoneFor { deliveries: u32 },
}

/// For each method.
pub(super) struct Offers(LruCache<Routine, Offer>);

impl Default for Offers {
    fn default() -> Self {
        Self(LruCache::new(MAX_METHODS))
    }
}

impl Offers {
    /// One that has failed goes alone.
    pub fn next(&mut self, message: &Waiting) -> u32 {
        if message.backlog <= 1 || message.failures > 0 {
            return 0;
        }
        match self.0.get_mut(&message.routine()) {
            Some(Offer::Successors(count)) => *count,
            None | Some(Offer::NoneFor { deliveries: 0 }) => FIRST_OFFER,
            Some(Offer::NoneFor { deliveries }) => {
                *deliveries -= 1;
                0
            }
        }
    }

    pub fn note(&mut self, message: &Waiting, offered: u32, taken: u32) {
        let next = match taken {
            _ if offered == 0 => return,
            0 if offered <= FIRST_OFFER => Offer::NoneFor { deliveries: RETRY_AFTER },
            // The pair had no more.
            _ if u64::from(taken) + 1 >= message.backlog => {
                Offer::Successors((2 * taken).max(offered).min(MAX_SUCCESSORS))
            }
            _ => Offer::Successors((2 * taken).max(offered / 2).min(MAX_SUCCESSORS)),
        };
        self.0.insert(message.routine(), next);
    }
}
