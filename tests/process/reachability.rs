//! Hosts that renew their leases, and that a real gateway cannot reach (C3).

use crate::curl::curl;
use crate::library::Named;
use crate::processes::{Place, Process, free_address, wait_for};
use axum::Router;
use axum::routing::post;
use leasehold_shards::{Shards, join};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

fn gateway(place: &Place, manager: &str, more: &str) -> Process {
    let args =
        format!("route --manager {manager} --grpc 127.0.0.1:0 --http 127.0.0.1:0 --set route.forward=http {more}");
    place.begin(&Vec::from_iter(args.split_whitespace()))
}

fn routes(shards: Shards<Named>) -> Router {
    Router::new().route("/", post(async || ())).layer(shards.layer().key_from("header:Leasehold-Key").unwrap())
}

/// A host that has joined, and does not listen on its address yet.
struct Host(Shards<Named>, String);

impl Host {
    fn join(runtime: &Runtime, manager: &str, name: &'static str) -> Self {
        let address = free_address();
        let joining = join(manager).name(name).address(&address).start(Named { name, refuses: None });
        Self(runtime.block_on(joining).unwrap(), address)
    }

    fn listen(&self, runtime: &Runtime) -> tokio::task::JoinHandle<std::io::Result<()>> {
        let listener = runtime.block_on(TcpListener::bind(&self.1)).unwrap();
        runtime.spawn(axum::serve(listener, routes(self.0.clone())).into_future())
    }
}

fn wait_for_trouble(place: &Place, manager: &str, trouble: &str) -> serde_json::Value {
    wait_for(trouble, || place.status(manager).filter(|status| status["troubles"].to_string().contains(trouble)))
}

#[test]
fn c3_an_unreachable_host_is_emptied_and_an_unreachable_new_version_fails_no_call() {
    let (place, runtime) = (Place::new(), Runtime::new().unwrap());
    let mut manager = place.manager_with(&["--set=lease.duration=1h"]);
    let (manager, tunnels) = (manager.address(), free_address());
    let [a, _b] = ["a", "b"].map(|name| Host::join(&runtime, &manager, name));
    a.listen(&runtime);
    place.served(&manager, 2);
    let mut gateway = gateway(&place, &manager, &format!("--set tunnels.address={tunnels}"));
    let http = gateway.logged("routing", "http");
    let call_all = || {
        for key in 0..16 {
            assert_eq!(curl(&http, "/", &["-X", "POST", "-H", &format!("leasehold-key: {key}")]).0, 200);
        }
    };
    call_all();
    wait_for_trouble(&place, &manager, "b is unreachable from the gateway at 127.0.0.1");

    let c = Host::join(&runtime, &manager, "c");
    call_all();
    let status = wait_for_trouble(&place, &manager, "c is unreachable");
    assert!(status["executors"][0]["owned"] == 16 && !c.0.settled(), "{status}");
    c.listen(&runtime);
    let d = join(&manager).name("d").gateways(&tunnels).start_tunnelled(Named { name: "d", refuses: None }, routes);
    let without_callers = join(&manager).name("e").start(Named { name: "e", refuses: None });
    for host in [c.0, runtime.block_on(d).unwrap(), runtime.block_on(without_callers).unwrap()].iter() {
        wait_for("a newcomer to settle", || host.settled().then_some(()));
    }
}

#[test]
fn c3_executors_of_agents_are_probed_too() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set=lease.duration=1h"]);
    let manager = manager.address();
    let _gateway = gateway(&place, &manager, "");
    let _a = place.executor(&manager, "a", &[]);
    place.served(&manager, 1);
    let _c = place.executor(&manager, "c", &[&format!("--set=executor.address={}", free_address())]);
    wait_for_trouble(&place, &manager, "c is unreachable");
    let _b = place.executor(&manager, "b", &[]);
    let serves = |row: &serde_json::Value| row["name"] == "b" && row["owned"] != 0;
    wait_for("b to gain shards", || place.status(&manager).filter(|status| serves(&status["executors"][1])));
}
