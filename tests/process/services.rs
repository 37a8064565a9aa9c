//! E11: one cluster, one service.

use crate::processes::{PATIENCE, Place, free_address, wait_for};
use crate::status::wait_for_status;
use leasehold_shards::{Builder, Error, Handler, Lease, Lost, Refusal, Shards, join};
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::runtime::Runtime;

const LAN: &str = "--set=lease.profile=lan";
const ANY_SERVICE: &str = "--set=cluster.service=*";

/// Counts its hand-overs.
#[derive(Debug, Default)]
struct Flushes(AtomicUsize);

impl Handler for Flushes {
    type State = ();

    async fn on_assigned(&self, _: &Lease) -> Result<(), Refusal> {
        Ok(())
    }

    async fn on_revoked(&self, _: &Lease, (): ()) {
        self.0.fetch_add(1, Relaxed);
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

fn start(runtime: &Runtime, builder: Builder) -> Result<Shards<Flushes>, Error> {
    runtime.block_on(builder.start(Flushes::default()))
}

#[test]
fn a1_without_a_setting_only_the_service_of_the_running_executors_may_join() {
    let place = Place::new();
    let runtime = Runtime::new().unwrap();
    let mut manager = place.manager_with(&[LAN]);
    let address = manager.address();
    let host = |name, service| start(&runtime, join(&address).name(name).service(service));
    let chats = ["a", "b"].map(|name| host(name, "chat").unwrap());

    let error = host("c", "hotel").unwrap_err();
    assert!(matches!(&error, Error::Rejected(why) if why.contains("chat, the service of the running")), "{error}");
    assert_eq!(place.executor(&address, "agents", &[]).ended().code(), Some(78));

    for chat in chats {
        runtime.block_on(chat.leave()).unwrap();
    }
    place.served_by_nobody(&address);
    let _successor = host("c", "hotel").unwrap();
}

#[test]
fn status_notes_a_mix_of_services_without_failing_also_after_a_manager_restart() {
    let place = Place::new();
    let runtime = Runtime::new().unwrap();
    let address = free_address();
    let mut manager = place.manager_at(&address, &[LAN, ANY_SERVICE]);
    let _copies = ["a", "b"].map(|name| start(&runtime, join(&address).name(name)).unwrap());
    assert_eq!(place.served(&address, 2)["notes"], json!([]));
    let _other = start(&runtime, join(&address).name("c").service("rooms")).unwrap();
    let _agents = place.executor(&address, "d", &[]);
    let program = std::env::current_exe().unwrap();
    let services = format!(
        "note: different services split the shards: {} (a, b), rooms (c)",
        program.file_name().unwrap().display()
    );
    let check = || {
        for part in [&services, "note: agents (d) and library hosts (a, b, c)", "restart    yes"] {
            wait_for_status(&place, &["--manager", &address], 0, part);
        }
    };
    check();
    manager.kill();
    // Executors that run already stay, also under a manager that would not let them join.
    let _manager = place.manager_at(&address, &[LAN]);
    check();
}

#[test]
fn a_manager_with_a_service_refuses_others_and_those_that_joined_before_flush_and_leave() {
    let (place, runtime, address) = (Place::new(), Runtime::new().unwrap(), free_address());
    let mut manager = place.manager_at(&address, &[LAN, ANY_SERVICE]);
    let host = |service| start(&runtime, join(&address).name(service).service(service));
    let (carts, rooms) = (host("carts").unwrap(), host("rooms").unwrap());
    wait_for("even shares", || (carts.held().len() == 8 && rooms.held().len() == 8).then_some(()));
    manager.kill();
    let mut manager = place.manager_at(&address, &[LAN, "--set=cluster.service=carts"]);
    manager.address();

    let left =
        runtime.block_on(async { tokio::time::timeout(PATIENCE, rooms.run_until(std::future::pending::<()>())).await });
    assert_eq!(rooms.handler().0.load(Relaxed), 8);
    for error in [left.unwrap().unwrap_err(), host("rooms").unwrap_err()] {
        assert!(
            matches!(&error, Error::Rejected(why) if why.contains("carts, the manager's cluster.service")),
            "{error}"
        );
    }
    assert_eq!(place.executor(&address, "agents", &[]).ended().code(), Some(78));
    wait_for("all shards at carts", || (carts.held().len() == 16).then_some(()));
    let invalid = start(&runtime, join(&address).name("a").service("two words"));
    assert!(matches!(invalid, Err(Error::InvalidOption(why)) if why.contains("service")));
}
