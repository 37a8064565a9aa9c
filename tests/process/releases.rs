//! Processes of a release before the last one are refused, with a message that names both versions.

use crate::processes::{Place, free_address};
use crate::replicas::{REDIRECT, Replicas};
use async_trait::async_trait;
use leasehold_actors::lease_key::fresh_life;
use leasehold_harness::Postgres;
use leasehold_model::error::CallError;
use leasehold_model::protocol::Registration;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::{Address, ClusterName, ExecutorName};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::server::ManagerServer;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const TOO_OLD: &str = "0.1.6+6d4bd4600000";

fn names_both_versions(message: &str) -> bool {
    message.contains(TOO_OLD) && message.contains(env!("CARGO_PKG_VERSION"))
}

fn client(address: &str) -> ManagerClient {
    ManagerClient::new(Dialer::tcp().dial(&Address::new(address).unwrap()))
}

/// Passes on a real leader's status, but with an old version.
struct OldLeader(ManagerClient);

#[async_trait]
impl Manager for OldLeader {
    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        let status = self.0.status(detail).await?;
        Ok(ClusterStatus { version: Some(TOO_OLD.parse().unwrap()), ..status })
    }
}

#[test]
fn a_leader_refuses_an_executor_before_the_last_release_and_names_both_versions() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    place.served_by_nobody(&address);
    let runtime = Runtime::new().unwrap();
    let register = |version: &str| {
        let cluster = ClusterName::new("leasehold").unwrap();
        let name = ExecutorName::new("old").unwrap();
        let mut registration = Registration::new(cluster, fresh_life(), name, Address::new("127.0.0.1:1").unwrap());
        registration.program.version = Some(version.parse().unwrap());
        runtime.block_on(async { client(&address).register(registration).await })
    };

    let refusal = register(TOO_OLD).unwrap_err();
    assert!(matches!(refusal, CallError::Refused(_)), "{refusal}");
    assert!(names_both_versions(&refusal.to_string()), "{refusal}");
    register("0.1.7+bca6801c0000").unwrap();
}

#[test]
fn a_manager_that_starts_beside_a_leader_before_the_last_release_ends_with_78_and_names_both_versions() {
    let replicas = Replicas { store: Postgres::start(), place: Place::new() };
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let advertised = format!("--set=leadership.address={}", listener.local_addr().unwrap());
    let leader = replicas.manager(&[REDIRECT, &[advertised.as_str()]].concat());
    let old: Arc<dyn Manager> = Arc::new(OldLeader(client(&leader.grpc)));
    runtime.spawn(ManagerServer::new(old).serve(listener, std::future::pending()));
    leader.wait_to_lead();

    let mut starting = replicas.begin(&free_address(), REDIRECT);

    assert_eq!(starting.ended().code(), Some(78), "{}", starting.log());
    assert!(names_both_versions(&starting.log()), "{}", starting.log());
    assert!(leader.leads());
}
