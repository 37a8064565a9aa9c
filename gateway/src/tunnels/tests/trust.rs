//! G13: who may open a tunnel, and who may call through one.

use super::manager::address;
use super::world::{SECOND, World, call, invocation, life};
use axum::http::{Request, Response};
use hyper_util::rt::TokioIo;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::TunnelNumber;
use leasehold_model::message::LeaseKey;
use leasehold_rpc::client::AgentClient;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::security::peer::PeerCredential;
use leasehold_rpc::security::{Security, SecuritySettings};
use leasehold_rpc::tunnel::{Body, Hello, Serves, TUNNEL_PATH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

/// Asks g1 for a tunnel of one executor, with the secret of another.
async fn open(world: &World, executor: u8, secret_of: u8) -> Response<()> {
    let (executor, secret) = (life(executor).executor, life(secret_of).secret);
    let mut request = Request::get(TUNNEL_PATH).body(Body::empty()).unwrap();
    *request.headers_mut() = Hello { executor, number: TunnelNumber(7), secret, serves: Serves::Agents }.headers();
    let io = TokioIo::new(world.connect("stranger", address("g1")).unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    sender.send_request(request).await.unwrap().map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_neighbours_secret_gets_the_same_answer_as_an_unknown_executor_in_the_same_time() {
    let world = World::default();
    let _g1 = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    world.register(1);
    let mut answers = Vec::new();
    for executor in [0, 9] {
        let began = Instant::now();
        let answer = open(&world, executor, 1).await;
        answers.push((answer.status(), answer.headers().clone(), began.elapsed()));
    }
    assert!(answers[0].0 == 403 && answers[0] == answers[1], "{answers:?}");
    assert_eq!(world.manager.heard(), ["g1 joins", "g1 claims e0#1"]);
}

#[tokio::test(start_paused = true)]
async fn a_tunnel_waits_for_a_table_that_lags_behind_its_registration() {
    let world = World::default();
    let _g1 = world.gateway("g1").await;
    let late = async {
        sleep(SECOND).await;
        world.register(0);
    };
    assert_eq!(tokio::join!(open(&world, 0, 0), late).0.status(), 101);
}

#[tokio::test(start_paused = true)]
async fn a_relayed_call_needs_a_peer_credential_or_a_caller_token_and_else_the_join_token() {
    let folder = tempfile::tempdir().unwrap();
    let secured = |caller: Option<&str>| {
        let file =
            |token| std::fs::write(folder.path().join(token), token).map(|()| folder.path().join(token)).unwrap();
        let mut settings = SecuritySettings::default();
        (settings.join_token_file, settings.caller_token_file) = (Some(file("the-only-join-token")), caller.map(file));
        Security::load(&settings).unwrap()
    };
    let mut world = World::default();
    world.security = secured(Some("the-first-caller-token"));
    let (g1, caller) = (world.gateway("g1").await, world.router("cli").await);
    world.security = secured(None);
    let g2 = world.gateway("g2").await;
    world.executor(0, &["g1"]).await;
    world.executor(1, &["g2"]).await;
    call(&caller, 0, 0).await.unwrap();
    call(g2.router(), 0, 0).await.unwrap();
    call(&caller, 1, 0).await.unwrap();

    let forged = PeerCredential::new(&LeaseKey([1; 32]));
    for (gateway, number, security) in
        [("g1", 0, secured(Some("another-caller-token"))), ("g2", 1, Security::default())]
    {
        let client = AgentClient::new(world.dialer("cli").secured(&security).dial(&address(gateway)));
        let client = client.relayed(life(number).executor, Some(&forged)).unwrap();
        let refused = client.invoke(invocation(g1.router(), number, 0), SECOND).await;
        assert!(matches!(refused, Err(CallError::Refused(Refusal::BadCredential(_)))), "{gateway}: {refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_of_shards_never_passes_a_gateway() {
    let world = World::default();
    let g1 = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    let push = Request::post("/leasehold.v1.ExecutorService/AssignShards")
        .header("content-type", "application/grpc")
        .header("leasehold-executor", life(0).executor.to_string());
    world.dialer("manager").dial(&address("g1")).forward(push.body(Body::empty()).unwrap()).await.unwrap();
    assert_eq!(g1.metric(r#"relayed_calls_total{outcome="refused"}"#), 1);
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_request_is_closed() {
    let world = World::default();
    let _g1 = world.gateway("g1").await;
    let mut silent = world.connect("stranger", address("g1")).unwrap();
    silent.write_all(b"PRI").await.unwrap();
    assert_eq!(timeout(11 * SECOND, silent.read(&mut [0])).await.unwrap().unwrap(), 0);
}
