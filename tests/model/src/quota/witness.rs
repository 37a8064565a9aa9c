//! The only witness of a scenario. It answers at once; [`crate::witness`] has the faults of witnesses.

use super::cluster::{Cluster, LEASE};
use crate::state::{UNIT, instant, key_hash};
use leasehold_model::holder::{self, WitnessCall};
use leasehold_model::leader::{self, PollId};
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, Poll, Terms, Witness};
use leasehold_model::{Address, Ttl};

fn address() -> Address {
    Address::new("witness:1").expect("a valid address")
}

pub fn start() -> Witness {
    Witness::start(address(), instant(0))
}

pub fn terms() -> Terms {
    let [lease, ride_through] =
        [LEASE, 3 * LEASE].map(|ticks| Ttl::from_duration(UNIT * ticks.into()).expect("a valid lease"));
    let managers = vec![address()].try_into().expect("one witness");
    Terms { managers, lease, ride_through }
}

impl Cluster {
    pub fn ask_witness(&mut self, call: WitnessCall, request: &ExtensionRequest) -> holder::Event {
        let (now, witness) = (self.now(), self.witness.as_mut().expect("a grant has named it"));
        let extended = witness.extend(now, request, key_hash(call.executor)).expect("it is listed");
        holder::Event::Witnessed(call, ExtensionAnswer { extended, has_leader: true })
    }

    pub fn poll_witness(&mut self, id: PollId, poll: &Poll) -> leader::Event {
        let (now, witness) = (self.now(), self.witness.as_mut().expect("a grant has named it"));
        leader::Event::Polled(id, address(), witness.poll(now, poll).expect("it is listed"))
    }
}
