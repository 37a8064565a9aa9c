//! Calls that share a gRPC call, between a real client and a real server.

use super::samples;
use crate::batching::BatchingClient;
use crate::bounds::MAX_BATCH;
use crate::channel::Dialer;
use crate::invoker::Invoker;
use crate::server::{AgentServer, Limits};
use crate::tunnel::{MAX_CALLS, Serves, Timing, Tunnel, TunnelledAgents};
use crate::wire::agent_service_client::AgentServiceClient;
use crate::wire::agent_service_server::{AgentService, AgentServiceServer};
use crate::{encode, status, wire};
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{Address, ExecutorId};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

const PATIENCE: Duration = Duration::from_secs(60);
const EXECUTOR: ExecutorId = ExecutorId::from_u128(7);

/// Answers a call with its payload. `hang` holds a permit for as long as it runs, and `refuse` is refused.
struct Echo(Arc<Semaphore>);

#[tonic::async_trait]
impl Invoker for Echo {
    fn is(&self, executor: ExecutorId) -> bool {
        executor == EXECUTOR
    }

    async fn invoke(&self, invocation: Invocation, _: Duration) -> Result<InvocationAnswer, CallError> {
        match invocation.method.as_str() {
            "hang" => {
                let _permit = self.0.acquire().await;
                std::future::pending().await
            }
            "refuse" => Err(Refusal::Unheard.into()),
            _ => Ok(InvocationAnswer { payload: invocation.payload, ..samples::answer() }),
        }
    }
}

#[derive(Clone, Copy)]
enum Batches {
    Pass,
    /// The stream fails after its first answer, with a status that looks like a refusal.
    Break,
}

/// Stands before the server, and notes the size of each batch.
struct Relay(AgentServiceClient<Channel>, Batches, Arc<Mutex<Vec<usize>>>);

#[tonic::async_trait]
impl AgentService for Relay {
    type InvokeBatchStream = BoxStream<'static, Result<wire::InvokeBatchResponse, Status>>;

    async fn invoke(&self, request: Request<wire::InvokeRequest>) -> Result<Response<wire::InvokeResponse>, Status> {
        self.0.clone().invoke(request).await
    }

    async fn invoke_batch(
        &self,
        request: Request<wire::InvokeBatchRequest>,
    ) -> Result<Response<Self::InvokeBatchStream>, Status> {
        self.2.lock().unwrap().push(request.get_ref().calls.len());
        let answers = async { self.0.clone().invoke_batch(request).await.map(Response::into_inner) };
        let failure = stream::iter([Err(status::refused(&Refusal::Unheard))]);
        Ok(Response::new(match self.1 {
            Batches::Pass => answers.await?.boxed(),
            Batches::Break => answers.await?.take(1).chain(failure).boxed(),
        }))
    }

    async fn delete(&self, _: Request<wire::DeleteRequest>) -> Result<Response<wire::DeleteResponse>, Status> {
        Err(Status::unimplemented("it only invokes"))
    }
}

struct Stand {
    address: Address,
    client: Arc<dyn Invoker>,
    server: AgentServiceClient<Channel>,
    batches: Arc<Mutex<Vec<usize>>>,
    hanging: Arc<Semaphore>,
}

fn invocation(method: &str, payload: String) -> Invocation {
    Invocation { method: method.to_owned(), payload: payload.into_bytes(), ..samples::invocation() }
}

impl Stand {
    /// The executor has answered once.
    async fn start(mode: Batches, limits: Limits) -> Self {
        let (back, front) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await);
        let (url, front) = (format!("http://{}", back.local_addr().unwrap()), front.unwrap());
        let address = Address::new(front.local_addr().unwrap().to_string()).unwrap();
        let (hanging, batches) = (Arc::new(Semaphore::new(1)), Arc::default());
        let echo = AgentServer::new(Arc::new(Echo(Arc::clone(&hanging)))).limits(limits);
        tokio::spawn(echo.serve(back, std::future::pending()));
        let server = AgentServiceClient::new(Channel::from_shared(url).unwrap().connect_lazy());
        let relay = AgentServiceServer::new(Relay(server.clone(), mode, Arc::clone(&batches)));
        tokio::spawn(Server::builder().add_service(relay).serve_with_incoming(TcpIncoming::from(front)));
        let client = BatchingClient::new(Dialer::tcp().dial(&address)).only(EXECUTOR).unwrap();
        let stand = Self { address, client, server, batches, hanging };
        stand.call("echo", 0).await.unwrap();
        stand
    }

    async fn call(&self, method: &str, number: usize) -> Result<usize, CallError> {
        let answer = self.client.invoke(invocation(method, number.to_string()), PATIENCE).await?;
        Ok(String::from_utf8(answer.payload).unwrap().parse().unwrap())
    }

    async fn echoes(&self, count: usize) -> Vec<Result<usize, CallError>> {
        join_all((0..count).map(|number| self.call("echo", number))).await
    }

    fn batches(&self) -> Vec<usize> {
        self.batches.lock().unwrap().clone()
    }
}

#[tokio::test]
async fn calls_at_once_share_a_batch_and_each_gets_its_own_answer_or_refusal() {
    let stand = Stand::start(Batches::Pass, Limits::default()).await;
    let method = |number| if number == 3 { "refuse" } else { "echo" };
    let outcomes = join_all((0..6).map(|number| stand.call(method(number), number))).await;
    assert_eq!(outcomes, [Ok(0), Ok(1), Ok(2), Err(Refusal::Unheard.into()), Ok(4), Ok(5)]);
    assert_eq!(stand.batches(), [5], "the first was alone when it began");
}

#[tokio::test]
async fn lone_and_large_calls_go_alone_and_a_full_batch_takes_no_more() {
    let stand = Stand::start(Batches::Pass, Limits::default()).await;
    stand.call("echo", 1).await.unwrap();
    let large = (0..3).map(|_| stand.client.invoke(invocation("echo", "1".repeat(5000)), PATIENCE));
    assert!(join_all(large).await.iter().all(Result::is_ok));
    assert_eq!(stand.batches(), [0; 0]);
    assert_eq!(stand.echoes(1000).await, Vec::from_iter((0..1000).map(Ok)));
    assert_eq!(stand.batches().into_iter().max(), Some(MAX_BATCH), "{:?}", stand.batches());
}

#[tokio::test]
async fn a_slow_call_delays_no_other_of_its_batch_and_is_cancelled_when_its_caller_goes() {
    let stand = Stand::start(Batches::Pass, Limits::default()).await;
    let (first, slow, fast) = (stand.call("echo", 0), stand.call("hang", 1), stand.call("echo", 2));
    let running = async {
        assert_eq!(fast.await, Ok(2));
        while stand.hanging.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        outcomes = async { futures::join!(first, slow) } => panic!("{outcomes:?}"),
        () = running => {}
    }
    assert_eq!(stand.batches(), [2]);
    drop(timeout(PATIENCE / 2, stand.hanging.acquire()).await.expect("the call runs on"));
}

#[tokio::test]
async fn a_batch_that_breaks_leaves_its_unanswered_calls_unknown() {
    let stand = Stand::start(Batches::Break, Limits::default()).await;
    let outcomes = stand.echoes(4).await;
    let unknown = outcomes.iter().filter(|outcome| matches!(outcome, Err(CallError::Unknown(_)))).count();
    assert!(unknown >= 2 && unknown + outcomes.iter().flatten().count() == 4, "{outcomes:?}");
}

#[tokio::test]
async fn each_call_of_a_batch_is_checked_and_counted_and_too_many_are_refused_by_name() {
    let mut stand = Stand::start(Batches::Pass, Limits { calls: 2, ..Limits::default() }).await;
    let call = encode::batched_call(invocation("echo", "1".to_owned()), PATIENCE);
    let calls = vec![wire::BatchedCall { timeout_ms: 0, ..call.clone() }, call.clone(), call.clone()];
    let answers = stand.server.invoke_batch(wire::InvokeBatchRequest { calls }).await.unwrap().into_inner();
    let mut answers: Vec<_> = answers.map(Result::unwrap).collect().await;
    answers.sort_by_key(|answer| answer.index);
    let outcomes: Vec<_> = answers.into_iter().map(|answer| crate::decode::batched_outcome(answer).unwrap()).collect();
    let [Err(CallError::Refused(Refusal::InvalidField(invalid))), Ok(_), Err(CallError::Refused(full))] = &outcomes[..]
    else {
        panic!("{outcomes:?}")
    };
    assert_eq!((&*invalid.field, full.reason()), ("timeout_ms", "OVERLOADED"));
    let refused = stand.server.invoke_batch(wire::InvokeBatchRequest { calls: vec![call; MAX_BATCH + 1] }).await;
    assert!(refused.unwrap_err().message().contains("calls"));
}

#[tokio::test]
async fn g14_calls_through_a_tunnel_share_a_batch_and_each_takes_a_place() {
    let mut stand = Stand::start(Batches::Pass, Limits::default()).await;
    let io = TcpStream::connect(stand.address.as_str()).await.unwrap();
    let tunnel = Tunnel::start(io, Serves::Agents, Timing::default()).await.unwrap();
    stand.client = Arc::new(TunnelledAgents::new(tunnel.clone(), EXECUTOR));
    stand.call("echo", 0).await.unwrap();

    let mut outcomes = stand.echoes(MAX_CALLS as usize + 1).await;
    assert!(matches!(outcomes.pop(), Some(Err(CallError::Refused(Refusal::Overloaded { .. })))));
    assert_eq!(outcomes, (0..MAX_CALLS as usize).map(Ok).collect::<Vec<_>>());
    assert_eq!((stand.batches(), tunnel.open_calls()), (vec![MAX_CALLS as usize - 1], 0));
}
