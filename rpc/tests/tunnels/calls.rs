//! Calls through one tunnel.

use super::network::{MIB, Network, Opened, SECOND, post, read, within};
use futures::future::join_all;
use leasehold_model::error::{CallError, Refusal};
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn g9_the_gateway_streams_requests_down_a_connection_that_the_executor_opened() {
    let (network, _executor, Opened { tunnel, .. }) = Network::connected(&["g:1"]).await;
    let mut request = post("/echo", 3 * MIB);
    request.headers_mut().insert("connection", "keep-alive".parse().unwrap());
    // A caller cannot speak for the gateway.
    request.headers_mut().insert("leasehold-tunnel-move", 1.into());
    assert_eq!(within(1, read(tunnel.send(request).await.unwrap())).await.len(), 3 * MIB);
    // An answer arrives whole although the request was not read.
    assert_eq!(within(1, read(tunnel.send(post("/large", MIB)).await.unwrap())).await.len(), MIB);
    assert_eq!(network.state().dialled.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn case_57_unread_bodies_delay_no_other_call() {
    let (_network, _executor, Opened { tunnel, .. }) = Network::connected(&["g:1"]).await;
    for (path, bytes) in [("/large", 0), ("/never", MIB)] {
        let unread = join_all((0..64).map(|_| {
            timeout(SECOND * 60, async {
                let _answer = tunnel.send(post(path, bytes)).await.unwrap();
                std::future::pending::<()>().await;
            })
        }));
        let small = async {
            sleep(SECOND).await;
            assert_eq!(tunnel.open_calls(), 64);
            for _ in 0..1000 {
                let call = async { read(tunnel.send(post("/echo", 3)).await.unwrap()).await };
                assert_eq!(timeout(SECOND / 20, call).await.unwrap(), "xxx");
            }
        };
        tokio::join!(unread, small);
        assert_eq!((tunnel.open_calls(), tunnel.is_closed()), (0, false));
    }
}

#[tokio::test(start_paused = true)]
async fn case_58_calls_in_a_tunnel_that_falls_silent_end_as_unknown_and_are_not_repeated() {
    let (network, _executor, Opened { tunnel, gateway, .. }) = Network::connected(&["g:1", "g:2"]).await;
    let calls = within(35, join_all((0..10).map(|_| tunnel.send(post("/slow", 1)))));
    let (outcomes, ()) = tokio::join!(calls, async {
        sleep(SECOND).await;
        network.cut(&[gateway]);
    });
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(CallError::Unknown(_)))), "{outcomes:?}");
    assert!(matches!(tunnel.send(post("/echo", 1)).await, Err(CallError::Unreachable(_))));
    let _next = within(5, network.next_tunnel()).await;
    assert_eq!(network.state().begun, 10);
}

#[tokio::test(start_paused = true)]
async fn g14_call_257_is_overloaded_and_cancelled_calls_free_their_places() {
    let (network, _executor, Opened { tunnel, .. }) = Network::connected(&["g:1"]).await;
    for round in 1..=5 {
        let calls = join_all((0..256).map(|_| timeout(SECOND * 5, tunnel.send(post("/never", 1)))));
        tokio::join!(calls, async {
            sleep(SECOND).await;
            assert_eq!(network.state().begun, 256 * round);
            let refused = within(1, tunnel.send(post("/echo", 1))).await;
            assert!(matches!(refused, Err(CallError::Refused(Refusal::Overloaded { limit: 256, .. }))), "{refused:?}");
            within(1, tunnel.ask_to_move()).await.unwrap();
            within(5, tunnel.idle()).await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_answer_that_is_dropped_unread_frees_its_place_at_the_executor() {
    let (_network, _executor, Opened { tunnel, .. }) = Network::connected(&["g:1"]).await;
    for _ in 0..300 {
        let _answer = within(1, tunnel.send(post("/large", MIB))).await.unwrap();
        sleep(SECOND / 100).await;
    }
}
