//! A cluster has one oplog store.

use super::world::{World, executor};
use leasehold_model::StoreMark;
use leasehold_model::leader::RequestId;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::protocol::Registration;

fn register(w: &mut World, n: u128, mark: u128, location: &str) -> RequestId {
    let oplog_store = Some(OplogStoreRef::new(StoreMark::from_u128(mark), location));
    w.ask_to_register(
        n,
        Registration { oplog_store, ..World::registration(n, &format!("e{n}"), &format!("host-{n}:1")) },
    )
}

#[test]
fn of_registrations_in_one_write_only_those_with_the_first_mark_or_none_are_admitted() {
    let mut w = World::new(8);
    w.prompt = false;
    let first = register(&mut w, 1, 7, "redis://a");
    let other_mark = register(&mut w, 2, 8, "redis://a");
    let other_url = register(&mut w, 3, 7, "redis://b");
    let unmarked = w.register(4);
    w.commit_together();
    w.be_prompt();
    assert_eq!(w.refusal(other_mark).reason(), "INVALID_FIELD");
    assert!(w.stored.executor(executor(2)).is_none());
    for request in [first, other_url, unmarked] {
        w.grant(request);
    }
}
