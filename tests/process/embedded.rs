//! A manager inside another program. docs/reference/configuration.md links this file as the example.

use crate::processes::{Place, free_address, text, wait_for};
use leasehold::serve::manager::ManagerProcess;
use leasehold::serve::replica::ReplicaProcess;
use leasehold_config::{Loaded, ManagerConfig, Sources, load};
use leasehold_harness::Etcd;

fn configuration(store: &str) -> Loaded<ManagerConfig> {
    let (store, grpc) = (format!("store.url={store}"), format!("listen.grpc={}", free_address()));
    let settings = [&store, &grpc, "listen.http=127.0.0.1:0", "quota.api.rate=600/min", "cluster.service=carts"];
    load(&Sources { overrides: settings.map(str::to_owned).into(), ..Sources::default() }).unwrap()
}

async fn assert_applied(loaded: &Loaded<ManagerConfig>) {
    let address = loaded.config.listen.grpc.to_string();
    let checks = tokio::task::spawn_blocking(move || {
        let place = Place::new();
        let list = || Some(place.manager(&["quota", "list", "--manager", &address])).filter(|it| it.status.success());
        let listed = text(&wait_for("a leader", list).stdout);
        assert!(listed.contains("600/min"), "{listed}");
        assert_eq!(place.executor(&address, "of-another-service", &[]).ended().code(), Some(78));
    });
    checks.await.unwrap();
}

#[actix_rt::test]
async fn an_embedded_manager_applies_its_whole_configuration() {
    let loaded = configuration("memory:");
    let manager = ManagerProcess::from_loaded(&loaded).await.unwrap();
    assert_applied(&loaded).await;
    manager.stop().await;
}

#[actix_rt::test]
async fn an_embedded_replica_applies_its_whole_configuration() {
    let etcd = Etcd::start();
    let loaded = configuration(&format!("etcd:{}", etcd.endpoint()));
    let replica = ReplicaProcess::from_loaded(&loaded).await.unwrap();
    assert_applied(&loaded).await;
    replica.stop().await;
}
