//! Real clients against real servers over loopback.

use crate::support::*;
use futures::StreamExt;
use futures::TryStreamExt;
use leasehold_model::agents::ShardsQuery;
use leasehold_model::error::{CallError, NotReached, Refusal};
use leasehold_model::message::PushAnswer;
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail, ExecutorStatus};
use leasehold_model::*;
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::bounds::MAX_PAYLOAD;
use leasehold_rpc::channel::{ChannelSettings, Dialer};
use leasehold_rpc::client::{AgentClient, ExecutorClient, ManagerClient};
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::routing::tables;
use leasehold_rpc::server::{Limits, ManagerServer};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn what_a_manager_is_asked_and_answers_crosses_the_network_whole() {
    let fake = Fake::open();
    let served = manager(&fake, Limits::default()).await;
    let client = ManagerClient::new(served.channel());
    assert_eq!(client.register(registration()).await, Ok(grant()));
    assert_eq!(fake.last(), Some(Asked::Register(registration())));
    assert_eq!(client.renew(renewal()).await, Ok(grant()));
    assert_eq!(fake.last(), Some(Asked::Renew(renewal())));
    assert_eq!(client.deregister(deregistration()).await, Ok(()));
    assert_eq!(fake.last(), Some(Asked::Deregister(deregistration())));
    assert_eq!(client.routing().await, Ok(table(42).into()));
    assert_eq!(client.status(Detail::Brief).await, Ok(status()));
    assert_eq!(client.explain(ShardId(0)).await, Ok(explanation()));
    assert_eq!(fake.last(), Some(Asked::Explain(ShardId(0))));
    let name = owner().name;
    assert_eq!(client.set_draining(name.clone(), true, None).await, Ok(()));
    assert_eq!(fake.last(), Some(Asked::SetDraining(name, true)));
}

#[tokio::test]
async fn the_status_of_a_large_cluster_arrives_whole() {
    let fake = Fake::open();
    let executor = |number| ExecutorStatus {
        objection: None,
        id: ExecutorId::from_u128(number),
        name: owner().name,
        address: owner().address,
        zone: None,
        weight: Default::default(),
        owned: 1,
        releasing: 0,
        lease_remaining_ms: 5,
        draining: false,
        superseded: false,
        loading: 0,
        preparing: 0,
        load_per_min: None,
        lagging_ms: None,
        condition: Default::default(),
        registered_at_ms: 1,
        kind: Default::default(),
    };
    let large = ClusterStatus { executors: (1..=5000).map(executor).collect(), ..status() };
    *fake.status.lock().unwrap() = large.clone();
    let served = manager(&fake, Limits::default()).await;
    assert_eq!(ManagerClient::new(served.channel()).status(Detail::Full).await, Ok(large));
}

#[tokio::test]
async fn what_an_executor_is_asked_and_answers_crosses_the_network_whole() {
    let fake = Fake::open();
    let served = executor(&fake, Limits::default()).await;
    let client = ExecutorClient::new(served.channel());
    assert_eq!(client.assign(push(), false).await, Ok(PushAnswer { applied: true, claim: Some(claim()) }));
    assert_eq!(fake.last(), Some(Asked::Assign(push())));
    assert_eq!(client.inspect().await, Ok(inspection()));
    assert_eq!(client.invoke(invocation(), PATIENCE).await, Ok(answer()));
    let Some(Asked::Invoke(asked, within)) = fake.last() else { panic!() };
    assert_eq!((asked, within), (invocation(), PATIENCE));
    let agent = invocation().agent;
    assert_eq!(client.delete(agent.clone(), PATIENCE).await, Ok(deleted()));
    assert_eq!(fake.last(), Some(Asked::Delete(agent.clone(), PATIENCE)));
    let query = ShardsQuery { shards: vec![ShardId(3)], after: Some(agent), limit: 7 };
    assert_eq!(client.list_agents(query.clone()).await, Ok(page()));
    assert_eq!(fake.last(), Some(Asked::ListAgents(query)));
}

#[tokio::test]
async fn a_gateway_is_called_like_an_executor_and_waits_no_longer_than_it_may() {
    let fake = Fake::open();
    let limits = Limits { invocation: Duration::from_secs(30), ..Limits::default() };
    let served = gateway(&fake, limits).await;
    let client = AgentClient::new(served.channel());
    assert_eq!(client.invoke(invocation(), Duration::from_millis(15_500)).await, Ok(answer()));
    assert_eq!(fake.last(), Some(Asked::Invoke(invocation(), Duration::from_millis(15_500))));
    assert_eq!(client.invoke(invocation(), Duration::from_secs(3600)).await, Ok(answer()));
    assert_eq!(fake.last(), Some(Asked::Invoke(invocation(), Duration::from_secs(30))));
}

#[tokio::test]
async fn a_watch_sees_the_table_now_and_after_each_change_and_ends_when_the_manager_closes() {
    let fake = Fake::open();
    let mut served = manager(&fake, Limits::default()).await;
    let client = ManagerClient::new(served.channel());
    let mut tables = tables(client.watch_routing(Pace::AtOnce).await.unwrap()).map_ok(|it| it.table);
    assert_eq!(soon(tables.next()).await, Some(Ok(table(42))));
    fake.tables.send_replace(table(43));
    assert_eq!(soon(tables.next()).await, Some(Ok(table(43))));
    served.stop();
    assert_eq!(soon(tables.next()).await, None);
    soon(served.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_watch_carries_refusals_too() {
    let fake = Fake::failing(Refusal::NotLeader { leader: Some(owner().address) });
    let served = manager(&fake, Limits::default()).await;
    let mut tables =
        tables(ManagerClient::new(served.channel()).watch_routing(Pace::AtOnce).await.unwrap()).map_ok(|it| it.table);
    let expected = CallError::Refused(Refusal::NotLeader { leader: Some(owner().address) });
    assert_eq!(soon(tables.next()).await, Some(Err(expected)));
}

/// Case 40
#[tokio::test]
async fn refused_unreachable_and_unknown_are_told_apart_by_the_peers_own_words() {
    for error in [
        CallError::Refused(Refusal::WrongOwner { shard: ShardId(3), owner: Some(owner()), revision: Revision(42) }),
        CallError::Refused(Refusal::EpochFenced { held: ShardEpoch::owned(6).unwrap(), recorded: ShardEpoch::MAX }),
        CallError::unreachable("the owner does not listen"),
        CallError::Unknown("the owner does not answer".to_owned()),
    ] {
        let served = gateway(&Fake::failing(error.clone()), Limits::default()).await;
        assert_eq!(AgentClient::new(served.channel()).invoke(invocation(), PATIENCE).await, Err(error));
    }
}

#[tokio::test]
async fn a_port_where_nobody_listens_is_unreachable_and_says_why() {
    let (listener, address) = listener().await;
    drop(listener);
    let error = ManagerClient::new(Dialer::tcp().dial(&address)).renew(renewal()).await.unwrap_err();
    let CallError::Unreachable(NotReached { why, .. }) = &error else { panic!("{error:?}") };
    assert!(why.to_lowercase().contains("refused"), "{why}");
}

/// Case 1
#[tokio::test]
async fn an_answer_that_does_not_come_in_time_leaves_the_outcome_unknown() {
    let fake = Fake::shut();
    let served = manager(&fake, Limits::default()).await;
    let client = ManagerClient::new(served.channel()).deadline(Duration::from_secs(4));
    let error = client.register(registration()).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
    assert_eq!(fake.last(), Some(Asked::Register(registration())), "it did arrive");
    let served = executor(&fake, Limits::default()).await;
    let client = AgentClient::new(served.channel());
    let error = client.invoke(invocation(), Duration::from_secs(4)).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
}

/// Case 9
#[tokio::test]
async fn a_peer_that_accepts_and_never_says_a_word_leaves_the_outcome_unknown() {
    let (_listener, address) = listener().await;
    let client = ManagerClient::new(Dialer::tcp().deadline(Duration::from_secs(4)).dial(&address));
    let error = client.renew(renewal()).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
}

#[tokio::test]
async fn a_connection_that_is_never_made_is_unreachable() {
    let never = |_| std::future::pending::<std::io::Result<tokio::net::TcpStream>>();
    let address = owner().address;
    let patient = ChannelSettings { connect_timeout: PATIENCE, ..ChannelSettings::default() };
    let client = ManagerClient::new(Dialer::with_connector(never).settings(patient).dial(&address));
    let error = client.deadline(Duration::from_millis(200)).renew(renewal()).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "the deadline came first: {error:?}");
    let hasty = ChannelSettings { connect_timeout: Duration::from_millis(100), ..ChannelSettings::default() };
    let client = ManagerClient::new(Dialer::with_connector(never).settings(hasty).dial(&address));
    let error = soon(client.deadline(PATIENCE).renew(renewal())).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "the connect timeout came first: {error:?}");
}

/// Case 40
#[tokio::test]
async fn a_server_killed_during_a_call_leaves_its_outcome_unknown_and_the_next_call_unreachable() {
    let fake = Fake::shut();
    let served = manager(&fake, Limits::default()).await;
    let client = ManagerClient::new(served.channel()).deadline(PATIENCE);
    let running = tokio::spawn({
        let client = client.clone();
        async move { client.register(registration()).await }
    });
    fake.arrival().await;
    served.kill().await;
    let error = soon(running).await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
    let error = soon(client.register(registration())).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "{error:?}");
}

#[tokio::test]
async fn a_channel_dials_anew_when_its_server_is_back_at_the_same_address() {
    let fake = Fake::open();
    let served = manager(&fake, Limits::default()).await;
    let address = served.address.clone();
    let client = ManagerClient::new(served.channel());
    assert!(client.renew(renewal()).await.is_ok());
    served.kill().await;
    let error = client.renew(renewal()).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "{error:?}");
    let back = tokio::net::TcpListener::bind(address.as_str()).await.unwrap();
    let (_stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let api: Arc<dyn Manager> = fake;
    tokio::spawn(ManagerServer::new(api).serve(back, async {
        let _ = stopped.await;
    }));
    soon(async { while client.renew(renewal()).await.is_err() {} }).await;
}

/// A stream whose peer can be made to fall silent: packets dropped, socket open.
struct Silenced(tokio::net::TcpStream, Arc<AtomicBool>);

impl tokio::io::AsyncRead for Silenced {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        if self.1.load(Ordering::SeqCst) {
            return std::task::Poll::Pending;
        }
        std::pin::Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl tokio::io::AsyncWrite for Silenced {
    fn poll_write(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &[u8],
    ) -> std::task::Poll<std::io::Result<usize>> {
        if self.1.load(Ordering::SeqCst) {
            return std::task::Poll::Ready(Ok(buf.len()));
        }
        std::pin::Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Case 20's fault, between executor and manager: dropped packets with sockets left open.
#[tokio::test]
async fn a_connection_gone_silent_is_noticed_by_its_pings_and_the_next_call_dials_anew() {
    let fake = Fake::open();
    let served = manager(&fake, Limits::default()).await;
    let (silent, dials) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let connector = {
        let (silent, dials) = (Arc::clone(&silent), Arc::clone(&dials));
        move |address: Address| {
            let (silent, dials) = (Arc::clone(&silent), Arc::clone(&dials));
            async move {
                // Only the first connection falls silent.
                let silent = if dials.fetch_add(1, Ordering::SeqCst) == 0 { silent } else { Arc::default() };
                Ok(Silenced(tokio::net::TcpStream::connect(address.as_str()).await?, silent))
            }
        }
    };
    let quick = Duration::from_secs(1);
    let settings = ChannelSettings {
        keepalive_interval: quick,
        keepalive_timeout: quick,
        deadline: 2 * PATIENCE,
        ..ChannelSettings::default()
    };
    let client = ManagerClient::new(Dialer::with_connector(connector).settings(settings).dial(&served.address));
    assert!(client.renew(renewal()).await.is_ok());
    silent.store(true, Ordering::SeqCst);
    let error = soon(client.renew(renewal())).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
    assert_eq!(soon(client.renew(renewal())).await, Ok(grant()));
    assert_eq!(dials.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_payload_above_its_bound_is_refused_by_the_peer_and_a_message_above_its_bound_is_not_even_sent() {
    let fake = Fake::open();
    let served = executor(&fake, Limits::default()).await;
    let client = AgentClient::new(served.channel());
    for (size, field) in [(MAX_PAYLOAD + 1, "payload"), (5 << 20, "message")] {
        let large = message::Invocation { payload: vec![b' '; size], ..invocation() };
        let error = client.invoke(large, PATIENCE).await.unwrap_err();
        let CallError::Refused(Refusal::InvalidField(invalid)) = error else { panic!("{error:?}") };
        assert_eq!(invalid.field, field);
    }
    assert_eq!(fake.last(), None);
    // Nobody listens there: had it tried to send, it would be unreachable.
    let nowhere = AgentClient::new(
        Dialer::with_connector(|_| std::future::pending::<std::io::Result<tokio::io::DuplexStream>>())
            .dial(&served.address),
    );
    let large = message::Invocation { payload: vec![b' '; 5 << 20], ..invocation() };
    assert!(matches!(nowhere.invoke(large, PATIENCE).await, Err(CallError::Refused(_))));
    let largest = message::Invocation { payload: vec![b' '; MAX_PAYLOAD], ..invocation() };
    assert_eq!(client.invoke(largest, PATIENCE).await, Ok(answer()));
}

/// The status that a server gives to raw bytes under `path`.
async fn raw(served: &Served, path: &'static str, message: Raw) -> tonic::Status {
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", served.address)).unwrap().connect_lazy();
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<Raw, Raw>::default();
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    soon(grpc.unary(tonic::Request::new(message), path, codec)).await.unwrap_err()
}

/// A message with the field numbers of `RenewShardLeaseRequest` and another type.
#[derive(Clone, PartialEq, prost::Message)]
struct Raw {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(bytes = "vec", tag = "1000")]
    filler: Vec<u8>,
}

#[tokio::test]
async fn bytes_that_are_no_message_and_messages_that_are_too_large_are_refused_with_our_details() {
    let served = manager(&Fake::open(), Limits::default()).await;
    for message in [Raw { number: 7, filler: vec![] }, Raw { number: 0, filler: vec![1; 5 << 20] }] {
        let status = raw(&served, "/leasehold.v1.ManagerService/RenewShardLease", message).await;
        let error = leasehold_rpc::status::call_error(&status, true);
        let CallError::Refused(Refusal::InvalidField(invalid)) = error else { panic!("{error:?}") };
        assert_eq!(invalid.field, "message");
    }
}

/// R45
#[tokio::test]
async fn calls_beyond_their_bound_are_refused_and_renewals_are_not_among_them() {
    let fake = Fake::shut();
    let served = manager(&fake, Limits { calls: 2, ..Limits::default() }).await;
    let client = ManagerClient::new(served.channel());
    let two: Vec<_> = (0..2)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.register(registration()).await })
        })
        .collect();
    fake.arrival().await;
    fake.arrival().await;
    let error = client.status(Detail::Brief).await.unwrap_err();
    let expected = Refusal::Overloaded { resource: "calls at once".to_owned(), used: 2, limit: 2 };
    assert_eq!(error, CallError::Refused(expected));
    assert_eq!(client.renew(renewal()).await, Ok(grant()));
    fake.gate.add_permits(3);
    for call in two {
        assert_eq!(soon(call).await.unwrap(), Ok(grant()));
    }
    assert_eq!(client.status(Detail::Brief).await, Ok(status()), "the places were given back");
}

/// R45
#[tokio::test]
async fn renewals_and_watches_have_bounds_of_their_own() {
    let fake = Fake::open();
    let served = manager(&fake, Limits { renewals: 0, watches: 1, ..Limits::default() }).await;
    let client = ManagerClient::new(served.channel());
    let CallError::Refused(refusal) = client.renew(renewal()).await.unwrap_err() else { panic!() };
    assert_eq!(refusal.reason(), "OVERLOADED");
    let first = client.watch_routing(Pace::AtOnce).await.unwrap();
    assert!(client.watch_routing(Pace::AtOnce).await.is_err());
    drop(first);
    soon(async { while client.watch_routing(Pace::AtOnce).await.is_err() {} }).await;
    assert_eq!(client.status(Detail::Brief).await, Ok(status()));
}

#[tokio::test]
async fn a_connection_beyond_the_bound_is_closed_and_its_place_is_given_back() {
    let served = manager(&Fake::open(), Limits { connections: 1, ..Limits::default() }).await;
    let first = ManagerClient::new(served.channel());
    assert!(first.renew(renewal()).await.is_ok());
    let second = ManagerClient::new(served.channel());
    assert!(soon(second.renew(renewal())).await.is_err());
    drop(first);
    soon(async { while second.renew(renewal()).await.is_err() {} }).await;
}

/// Resolves when nobody accepts at `served` any more: its closing has begun.
async fn closed(served: &Served) {
    soon(async { while tokio::net::TcpStream::connect(served.address.as_str()).await.is_ok() {} }).await;
}

#[tokio::test]
async fn closing_lets_a_running_call_finish() {
    let fake = Fake::shut();
    let mut served = manager(&fake, Limits { grace: PATIENCE, ..Limits::default() }).await;
    let client = ManagerClient::new(served.channel());
    let mut running = tokio::spawn(async move { client.register(registration()).await });
    fake.arrival().await;
    served.stop();
    closed(&served).await;
    // There is no event to wait for: a grace that is cut short shows within this, by the call's failing.
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut running).await.is_err(), "it was cut");
    fake.gate.add_permits(1);
    assert_eq!(soon(running).await.unwrap(), Ok(grant()));
    soon(served.task).await.unwrap().unwrap();
}

/// The transport alone would wait for ever.
#[tokio::test]
async fn closing_does_not_wait_for_a_connection_that_never_says_a_word() {
    let fake = Fake::open();
    let mut served =
        manager(&fake, Limits { grace: 2 * PATIENCE, keepalive_timeout: 2 * PATIENCE, ..Limits::default() }).await;
    let _silent = tokio::net::TcpStream::connect(served.address.as_str()).await.unwrap();
    // A later connection is served, so the silent one has been accepted.
    assert!(ManagerClient::new(served.channel()).renew(renewal()).await.is_ok());
    served.stop();
    soon(served.task).await.unwrap().unwrap();
}

/// No ping finds them: the transport begins to ping once the client has said which protocol it speaks.
#[tokio::test]
async fn connections_that_never_say_a_word_give_their_places_to_others_in_the_end() {
    let check = Duration::from_millis(100);
    let limits = Limits { connections: 2, keepalive_interval: check, keepalive_timeout: check, ..Limits::default() };
    let served = manager(&Fake::open(), limits).await;
    let mut silent = Vec::new();
    for said in ["", "PRI * HTTP/2.0"] {
        let mut client = tokio::net::TcpStream::connect(served.address.as_str()).await.unwrap();
        client.write_all(said.as_bytes()).await.unwrap();
        silent.push(client);
    }
    soon(async {
        while ManagerClient::new(served.channel()).renew(renewal()).await.is_err() {
            tokio::time::sleep(check).await;
        }
    })
    .await;
}

/// An address outlives who had it.
#[tokio::test]
async fn a_call_that_is_meant_for_another_executor_is_refused_and_reaches_nobody() {
    let fake = Fake::open();
    let served = executor(&fake, Limits::default()).await;
    let client = AgentClient::new(served.channel());
    let other = ExecutorId::from_u128(9);
    let refusal = Refusal::ShardingNotReady { executor: other.to_string() };
    let only = client.only(other).unwrap();
    assert_eq!(only.invoke(invocation(), PATIENCE).await, Err(refusal.clone().into()));
    assert_eq!(only.delete("counter/a".parse().unwrap(), PATIENCE).await, Err(refusal.into()));
    assert_eq!(fake.last(), None);
    client.invoke(invocation(), PATIENCE).await.unwrap();
}

/// A gateway has one connection to each executor.
#[tokio::test]
async fn as_many_calls_as_a_server_admits_fit_into_one_connection() {
    let (fake, limits) = (Fake::shut(), Limits::default());
    let served = executor(&fake, limits).await;
    let client = AgentClient::new(served.channel());
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..limits.calls {
        let client = client.clone();
        calls.spawn(async move { client.invoke(invocation(), 3 * PATIENCE).await });
    }
    let mut arrived = 0;
    soon(async {
        while arrived < limits.calls {
            let next = tokio::time::timeout(Duration::from_secs(5), fake.arrival()).await;
            assert!(next.is_ok(), "{arrived} of {} calls arrived", limits.calls);
            arrived += 1;
        }
    })
    .await;
}

#[tokio::test]
async fn a_call_that_outlasts_the_grace_is_cut_and_its_outcome_is_unknown() {
    let fake = Fake::shut();
    let mut served = manager(&fake, Limits { grace: Duration::from_millis(100), ..Limits::default() }).await;
    let client = ManagerClient::new(served.channel()).deadline(2 * PATIENCE);
    let running = tokio::spawn(async move { client.register(registration()).await });
    fake.arrival().await;
    served.stop();
    soon(served.task).await.unwrap().unwrap();
    let error = soon(running).await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error:?}");
}

#[tokio::test]
async fn health_says_serving_while_the_server_is_open_and_what_it_is_told_otherwise() {
    use tonic_health::pb::health_check_response::ServingStatus;
    let server = ManagerServer::new(Fake::open());
    let health = server.health();
    let served = served(|listener, shutdown| server.serve(listener, shutdown)).await;
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", served.address)).unwrap().connect_lazy();
    let client = tonic_health::pb::health_client::HealthClient::new(channel);
    let check = async |service: &str| {
        let request = tonic_health::pb::HealthCheckRequest { service: service.to_owned() };
        client.clone().check(request).await.map(|answer| answer.into_inner().status())
    };
    for service in ["", "leasehold.v1.ManagerService"] {
        assert_eq!(check(service).await.unwrap(), ServingStatus::Serving);
    }
    health.set_serving(false).await;
    for service in ["", "leasehold.v1.ManagerService"] {
        assert_eq!(check(service).await.unwrap(), ServingStatus::NotServing);
    }
    assert_eq!(check("leasehold.v1.ExecutorService").await.unwrap_err().code(), tonic::Code::NotFound);
}

/// A peer's stream of connections instead of a listener, and a dialer into it, as a simulated network has them.
#[tokio::test]
async fn a_server_and_a_client_meet_over_any_kind_of_stream() {
    let (connect, accept) = tokio::sync::mpsc::unbounded_channel::<std::io::Result<tokio::io::DuplexStream>>();
    let accepted = tokio_stream::wrappers::UnboundedReceiverStream::new(accept);
    let api: Arc<dyn Manager> = Fake::open();
    let server = leasehold_rpc::server::ManagerServer::new(api).serve_with_incoming(accepted, std::future::pending());
    tokio::spawn(server);
    let dialer = Dialer::with_connector(move |address: Address| {
        assert_eq!(address.as_str(), "manager-1:7001");
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        connect.send(Ok(theirs)).unwrap();
        async { Ok(ours) }
    });
    let client = ManagerClient::new(dialer.dial(&Address::new("manager-1:7001").unwrap()));
    assert_eq!(client.renew(renewal()).await, Ok(grant()));
}

/// Its listening ends without its being told: a server that goes on without one would look alive and be out of reach.
#[tokio::test]
async fn a_server_whose_listener_is_dead_ends_and_says_so() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
    let same = std::net::TcpStream::from(std::os::fd::OwnedFd::from(listener.try_clone().unwrap()));
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let api: Arc<dyn Manager> = Fake::open();
    let server = leasehold_rpc::server::ManagerServer::new(api).serve(listener, std::future::pending());
    let kill = async { same.shutdown(std::net::Shutdown::Both).unwrap() };
    let served = async { tokio::time::timeout(Duration::from_secs(30), server).await.expect("it ends") };
    let (served, ()) = tokio::join!(served, kill);
    assert!(matches!(served, Err(leasehold_rpc::server::Error::ListenerDead)), "{served:?}");
}

/// Gateways and library hosts watch with the default settings.
#[tokio::test]
async fn a_watch_of_a_leader_that_vanished_without_a_reset_ends_within_seconds() {
    let (served, silent) = (manager(&Fake::open(), Limits::default()).await, Arc::new(AtomicBool::new(false)));
    let switch = Arc::clone(&silent);
    let dialer = Dialer::with_connector(move |address: Address| {
        let silent = Arc::clone(&silent);
        async move { Ok(Silenced(tokio::net::TcpStream::connect(address.as_str()).await?, silent)) }
    });
    let client = ManagerClient::new(dialer.dial(&served.address));
    let mut updates = client.watch_routing(routing::Pace::AtOnce).await.unwrap();
    updates.next().await.unwrap().unwrap();
    switch.store(true, Ordering::SeqCst);
    tokio::time::pause();
    tokio::time::timeout(Duration::from_secs(5), updates.next()).await.unwrap().unwrap().unwrap_err();
}
