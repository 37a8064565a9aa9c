//! When and where an executor dials.

use super::network::{Network, SECOND, life, post, read, within};
use leasehold_rpc::tunnel::{Hello, Rejection};
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn gaps(network: &Network) -> Vec<Duration> {
    network.state().dialled.windows(2).map(|pair| pair[1].0 - pair[0].0).collect()
}

#[tokio::test(start_paused = true)]
async fn g4_the_next_tunnel_is_open_elsewhere_before_the_old_one_closes() {
    let (network, executor, old) = Network::connected(&["g:1", "g:2"]).await;
    let (running, new) = tokio::join!(old.tunnel.send(post("/slow", 1)), async {
        within(1, old.tunnel.ask_to_move()).await.unwrap();
        network.state().opened.pop_front().unwrap()
    });
    assert_ne!(new.gateway, old.gateway);
    assert_eq!(read(running.unwrap()).await, "x");
    old.tunnel.close();
    sleep(SECOND * 60).await;
    let status = executor.status.borrow();
    assert_eq!((status.opened, status.lost, status.not_ready()), (2, 0, None));
}

#[tokio::test(start_paused = true)]
async fn g11_each_attempt_has_a_new_number_and_a_move_through_a_balancer_does_not_back_off() {
    let (network, _executor, old) = Network::connected(&["balancer:1"]).await;
    network.state().rejections.extend(vec![Rejection::Leaving; 8]);
    within(2, old.tunnel.ask_to_move()).await.unwrap();
    assert_eq!((old.hello.number.0, network.next_tunnel().await.hello.number.0), (1, 10));
}

#[tokio::test(start_paused = true)]
async fn g11_the_end_of_the_newest_tunnel_opens_another_although_an_older_one_works() {
    let (network, _executor, oldest) = Network::connected(&["g:1", "g:2", "g:3"]).await;
    within(1, oldest.tunnel.ask_to_move()).await.unwrap();
    network.next_tunnel().await.tunnel.close();
    assert_eq!(within(1, network.next_tunnel()).await.hello.number.0, 3);
    assert!(!oldest.tunnel.is_closed());
}

#[tokio::test(start_paused = true)]
async fn g11_a_new_life_closes_the_old_tunnel_and_counts_from_one() {
    let (network, executor, old) = Network::connected(&["g:1"]).await;
    executor.lives.send_replace(Some(life(1)));
    sleep(SECOND).await;
    assert!(!old.tunnel.is_closed(), "the same life keeps its tunnel");
    executor.lives.send_replace(Some(life(2)));
    let Hello { executor: id, number, secret, .. } = within(1, network.next_tunnel()).await.hello;
    assert_eq!((id, number.0, secret), (life(2).executor, 1, life(2).secret));
    within(1, old.tunnel.closed()).await;
}

#[tokio::test(start_paused = true)]
async fn g11_an_executor_that_has_ended_finishes_its_calls_and_stops_dialling() {
    let (network, executor, opened) = Network::connected(&["g:1"]).await;
    let call = async { read(opened.tunnel.send(post("/slow", 1)).await.unwrap()).await };
    let (answer, ()) = tokio::join!(call, async {
        sleep(SECOND).await;
        drop(executor.lives);
        within(4, executor.task).await.unwrap();
    });
    assert_eq!((answer, network.state().dialled.len()), ("x".into(), 1));
}

#[tokio::test(start_paused = true)]
async fn g14_pauses_double_from_half_a_second_to_30_are_half_random_and_reset_after_30_seconds() {
    let network = Network::default();
    let _executor = network.start_executor(&["g:1"]);
    sleep(SECOND * 600).await;
    let steps = [0.5, 1.0, 2.0, 4.0, 8.0, 16.0].into_iter().chain(std::iter::repeat(30.0));
    let shares: Vec<_> = gaps(&network).iter().zip(steps).map(|(gap, step)| gap.as_secs_f64() / step).collect();
    assert!(shares.len() > 20 && shares.iter().all(|share| (0.5..1.01).contains(share)), "{shares:?}");
    assert!(shares.iter().any(|share| *share < 0.65) && shares.iter().any(|share| *share > 0.85), "{shares:?}");

    network.start_gateway("g:1");
    let mut opened = within(31, network.next_tunnel()).await;
    for (session, pause) in [(29, 15.0..30.1), (31, 0.25..0.52)] {
        sleep(SECOND * session).await;
        opened.tunnel.close();
        let closed = Instant::now();
        opened = within(31, network.next_tunnel()).await;
        assert!(pause.contains(&closed.elapsed().as_secs_f64()), "{:?} after {session} s", closed.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn case_60_an_executor_keeps_dialling_through_five_minutes_of_silence() {
    let gateways = ["g:1", "g:2", "g:3"];
    let (network, executor, _opened) = Network::connected(&gateways).await;
    network.cut(&gateways);
    network.state().lookups_hang = true;
    sleep(SECOND * 35).await;
    assert!(executor.status.borrow().not_ready().unwrap().starts_with("not connected"));
    sleep(SECOND * 85).await;
    network.state().lookups_hang = false;
    sleep(SECOND * 180).await;
    network.cut(&[]);
    let _opened = within(40, network.next_tunnel()).await;
    assert_eq!(executor.status.borrow().not_ready(), None);
    assert!(gaps(&network).iter().all(|gap| *gap <= SECOND * 40), "{:?}", gaps(&network));
}

#[tokio::test(start_paused = true)]
async fn a_bad_upgrade_header_is_named_and_a_secret_is_never_quoted() {
    let (_network, _executor, opened) = Network::connected(&["g:1"]).await;
    let almost_a_secret = format!("+{}", "7".repeat(63));
    for (name, value) in [
        ("upgrade", "websocket"),
        ("leasehold-executor", "edge-1"),
        ("leasehold-tunnel-number", "0"),
        ("leasehold-tunnel-number", "9223372036854775808"),
        ("leasehold-tunnel-secret", &almost_a_secret),
        ("leasehold-tunnel-serves", ""),
    ] {
        let mut headers = opened.hello.headers();
        headers.insert(name, value.parse().unwrap());
        let error = Hello::parse(&headers).unwrap_err().to_string();
        assert!(error.contains(name) && !error.contains("7777"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_manager_connection_replaces_a_silent_tunnel_and_keeps_one_that_answers() {
    // After 12 s of silence, a regular ping is under way.
    for silence in [0, 12] {
        let (network, executor, old) = Network::connected(&["g:1", "g:2"]).await;
        let lose = || executor.lives.send_modify(|life| life.as_mut().unwrap().manager_losses += 1);
        lose();
        sleep(SECOND * 5).await;
        assert_eq!(executor.status.borrow().opened, 1);
        network.cut(&[old.gateway]);
        sleep(SECOND * silence).await;
        lose();
        assert_ne!(within(3, network.next_tunnel()).await.gateway, old.gateway);
    }
}
