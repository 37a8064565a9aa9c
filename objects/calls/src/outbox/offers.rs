//! Decides how many successors a delivery *offers*: how many of the pair's next messages the receiver may read and run
//! in the same commit.
//!
//! If a successor cannot share the commit, reading it was wasted work. So each method's offer adapts to its receivers:
//! the next offer is about twice as many successors as the last receiver took. If a receiver takes none, the method
//! gets no offer for a while.

use crate::owner::MAX_SUCCESSORS;
use hashlink::LruCache;
use leasehold_objects_storage::Routine;
use leasehold_persistence::objects::messages::Waiting;

const FIRST_OFFER: u32 = 32;
/// After a receiver has taken no successor, this many deliveries of the method offer none. The receiver of an async
/// method, for example, never takes any.
const RETRY_AFTER: u32 = 16;
const MAX_METHODS: usize = 1024;

enum Offer {
    Successors(u32),
    NoneFor { deliveries: u32 },
}

/// The next offer for each method.
pub(super) struct Offers(LruCache<Routine, Offer>);

impl Default for Offers {
    fn default() -> Self {
        Self(LruCache::new(MAX_METHODS))
    }
}

impl Offers {
    /// How many successors to offer with `message`. A message that has failed before goes alone.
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

    /// Adjusts the method's next offer, after the receiver of `message` has `taken` some of the `offered` successors.
    pub fn note(&mut self, message: &Waiting, offered: u32, taken: u32) {
        if offered == 0 {
            return;
        }

        let next = if taken == 0 && offered <= FIRST_OFFER {
            Offer::NoneFor { deliveries: RETRY_AFTER }
        } else {
            // If the receiver took all the messages that the pair had, do not lower the offer.
            let took_all = u64::from(taken) + 1 >= message.backlog;
            let least = if took_all { offered } else { offered / 2 };
            Offer::Successors((2 * taken).max(least).min(MAX_SUCCESSORS))
        };
        self.0.insert(message.routine(), next);
    }
}
