//! G12: what a gateway has to do with an executor's lease.

use super::network::{Network, SECOND, addresses, life, within};
use crate::support::{Fake, answer, grant, invocation, renewal};
use futures::StreamExt;
use leasehold_model::error::{CallError, Refusal};
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::{Denied, TokenKind};
use leasehold_rpc::server::{ExecutorServer, ManagerServer};
use leasehold_rpc::tunnel::{Body, Carrier, Rejection, TunnelledAgents};
use std::sync::Arc;
use tokio::time::sleep;
use tonic::Status;
use tonic::codegen::http::Request;

const GATEWAYS: [&str; 2] = ["g:1", "g:2"];
const MANAGERS: [&str; 3] = ["m:1", "m:2", "m:3"];

fn cluster() -> (Network, [Arc<Fake>; 3]) {
    let network = Network::with_gateways(&GATEWAYS);
    network.state().carrier = Some(Carrier::new(network.dialer(), addresses(&MANAGERS)));
    let managers = MANAGERS.map(|address| {
        let (fake, incoming) = (Fake::open(), network.listen(address).map(Ok));
        tokio::spawn(ManagerServer::new(fake.clone()).serve_with_incoming(incoming, std::future::pending()));
        fake
    });
    (network, managers)
}

/// Calls have the deadline of the shortest lease profile.
fn client(network: &Network, trusted: &[&str]) -> Managers {
    let dialer = network.dialer().via(addresses(&GATEWAYS), addresses(trusted));
    Managers::dial(dialer, &addresses(&GATEWAYS)).deadline(SECOND / 2)
}

#[tokio::test(start_paused = true)]
async fn g12_renewals_follow_the_leader_and_reach_only_configured_managers() {
    let (network, fakes) = cluster();
    let managers = client(&network, &[]);
    for (leader, named) in [(2, "m:3"), (1, "m:2"), (0, "not-configured:1")] {
        for (index, fake) in fakes.iter().enumerate() {
            let standby = Refusal::NotLeader { leader: Some(named.parse().unwrap()) };
            *fake.fails.lock().unwrap() = (index != leader).then(|| standby.into());
        }
        let first = managers.renew(renewal()).await;
        assert!(first.is_ok() || !MANAGERS.contains(&named), "{named}: {first:?}");
        assert_eq!(managers.renew(renewal()).await, Ok(grant()), "{named}");
    }
    assert!(network.state().dialled.iter().all(|(_, address)| address != "not-configured:1"));
}

#[tokio::test(start_paused = true)]
async fn g12_a_gateway_that_is_cut_off_costs_one_renewal_at_most() {
    let (network, _fakes) = cluster();
    let managers = client(&network, &[]);
    managers.renew(renewal()).await.unwrap();
    network.cut(&["g:1"]);
    managers.renew(renewal()).await.unwrap_err();
    assert_eq!(managers.renew(renewal()).await, Ok(grant()));
    assert_eq!(client(&network, &[]).renew(renewal()).await, Ok(grant()), "a new connection passes it over");
}

#[tokio::test(start_paused = true)]
async fn g12_an_executor_that_names_its_managers_talks_to_no_other() {
    let (network, fakes) = cluster();
    let error = client(&network, &["mine:1"]).renew(renewal()).await.unwrap_err();
    assert!(error.to_string().contains("not among the configured managers"), "{error}");
    assert!(fakes.iter().all(|fake| fake.last().is_none()));
    assert_eq!(client(&network, &MANAGERS).renew(renewal()).await, Ok(grant()));
}

#[tokio::test(start_paused = true)]
async fn g12_carried_connections_are_bounded_and_a_silent_one_frees_its_place() {
    let (network, _fakes) = cluster();
    network.state().carrier = Some(Carrier::new(network.dialer(), addresses(&MANAGERS)).limit(1));
    let (first, second) = (client(&network, &[]), client(&network, &[]));
    first.renew(renewal()).await.unwrap();
    sleep(SECOND * 60).await;
    let error = second.renew(renewal()).await.unwrap_err();
    assert!(error.to_string().contains("the gateway is full"), "{error}");
    network.cut(&["g:1", "m:1"]);
    sleep(SECOND * 31).await;
    network.cut(&[]);
    assert_eq!(second.renew(renewal()).await, Ok(grant()));
}

#[tokio::test(start_paused = true)]
async fn t3_a_gateway_that_refuses_the_token_ends_a_starting_executor_but_no_running_one() {
    let (network, _fakes) = cluster();
    let (running, denied) = (client(&network, &[]), Denied::Token(TokenKind::Join));
    running.renew(renewal()).await.unwrap();
    network.state().rejections.extend(vec![Rejection::Denied(denied); 100]);
    assert_eq!(client(&network, &[]).renew(renewal()).await, Err(denied.into()));
    running.pass_over();
    assert!(matches!(running.renew(renewal()).await, Err(CallError::Unreachable(_))));
}

#[tokio::test(start_paused = true)]
async fn g12_calls_of_agents_pass_a_tunnel_and_sets_do_not() {
    let (network, fake) = (Network::with_gateways(&GATEWAYS), Fake::open());
    let _executor = network.serve(&GATEWAYS, ExecutorServer::new(fake.clone(), fake.clone()).tunnel_service());
    let tunnel = within(1, network.next_tunnel()).await.tunnel;
    // Five zero bytes are an empty gRPC message.
    let set = Request::post("/leasehold.v1.ExecutorService/AssignShards").body(Body::new("\0".repeat(5))).unwrap();
    let refusal = Status::from_header_map(tunnel.send(set).await.unwrap().headers()).unwrap();
    assert_eq!(refusal.message(), "shard sets are not accepted through a tunnel");
    assert_eq!(fake.last(), None);
    let executor = TunnelledAgents::new(tunnel.clone(), life(1).executor);
    assert_eq!(executor.invoke(invocation(), SECOND).await, Ok(answer()));
    tunnel.close();
    assert!(matches!(executor.invoke(invocation(), SECOND).await, Err(CallError::Unreachable(_))));
}

#[tokio::test(start_paused = true)]
async fn g12_a_frozen_manager_is_passed_over_although_it_takes_connections() {
    for dialled in [&GATEWAYS[..], &MANAGERS] {
        let (network, _fakes) = cluster();
        let _frozen = network.listen("m:1");
        // A standby with a closed port.
        drop(network.listen("m:3"));
        let dialer = network.dialer().via(addresses(&GATEWAYS), []);
        // The deadline of a renewal in the profile `lan`.
        let managers = Managers::dial(dialer, &addresses(dialled)).deadline(2 * SECOND);
        for _ in 0..6 {
            assert_eq!(managers.renew(renewal()).await, Ok(grant()));
            managers.pass_over();
        }
    }
}
