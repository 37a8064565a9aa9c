//! Real connections on loopback, with a name server that a test holds back or breaks.

use super::name::MAX_UNDER_WAY;
use super::*;
use crate::channel::network::Network;
use crate::channel::{ChannelSettings, Dialer};
use crate::client::ManagerClient;
use crate::manager::Manager;
use crate::managers::Managers;
use crate::server::ManagerServer;
use crate::tests::samples::{grant, registration};
use async_trait::async_trait;
use leasehold_model::error::CallError;
use leasehold_model::protocol::{Grant, Registration};
use leasehold_model::witness::{Terms, Witnessing};
use leasehold_model::{Address, Ttl};
use std::sync::Condvar;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// Longer than anything here takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Zone {
    /// The address of every name. Without one, look-ups fail.
    ip: Option<&'static str>,
    is_held: bool,
    asked: Vec<String>,
}

#[derive(Clone, Default)]
struct Dns(Arc<(Mutex<Zone>, Condvar)>);

impl Dns {
    fn at(ip: &'static str) -> Self {
        let dns = Self::default();
        dns.change(|zone| zone.ip = Some(ip));
        dns
    }

    fn change<T>(&self, change: impl FnOnce(&mut Zone) -> T) -> T {
        let changed = change(&mut self.0.0.lock().unwrap());
        self.0.1.notify_all();
        changed
    }

    fn hold(&self, is_held: bool) {
        self.change(|zone| zone.is_held = is_held);
    }

    fn resolver(&self, refresh: Refresh) -> Resolver {
        let dns = self.clone();
        let look_up = move |host: &str| {
            dns.change(|zone| zone.asked.push(host.to_owned()));
            let zone = dns.0.1.wait_while(dns.0.0.lock().unwrap(), |zone| zone.is_held).unwrap();
            let ip = zone.ip.ok_or_else(|| io::Error::other("no such name"))?;
            Ok(vec![SocketAddr::new(ip.parse().unwrap(), 0)])
        };
        Resolver::new(look_up, refresh)
    }

    fn dialer(&self) -> (Dialer, Resolver) {
        let resolver = self.resolver(Refresh::DEFAULT);
        let settings = ChannelSettings { connect_timeout: PATIENCE, ..ChannelSettings::default() };
        (Dialer { network: Network::Tcp(resolver.clone()), ..Dialer::tcp() }.settings(settings), resolver)
    }
}

impl Resolver {
    fn knows(&self, host: &str, ip: &str) -> bool {
        let addresses = self.state().names.get(host).map(|(name, _)| name.addresses());
        addresses.is_some_and(|it| it.iter().any(|address| address.ip().to_string() == ip))
    }
}

async fn until(mut holds: impl FnMut() -> bool) {
    let poll = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, poll).await.expect("it came to hold");
}

/// A listener, and its port under the name `peer.test`.
async fn peer(ip: &str) -> (TcpListener, Address) {
    let listener = TcpListener::bind((ip, 0)).await.unwrap();
    let address = format!("peer.test:{}", listener.local_addr().unwrap().port());
    (listener, address.parse().unwrap())
}

async fn connect(dialer: &Dialer, address: &Address) -> Result<(), String> {
    crate::channel::open_http1(dialer, address).await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn w12_remembered_addresses_are_used_while_look_ups_fail_or_hang() {
    let (dns, (listener, address)) = (Dns::at("127.0.0.1"), peer("127.0.0.1").await);
    let (dialer, _) = dns.dialer();
    connect(&dialer, &address).await.unwrap();
    dns.change(|zone| zone.ip = None);
    connect(&dialer, &address).await.unwrap();
    dns.hold(true);
    connect(&dialer, &address).await.unwrap();
    drop(listener);
    let error = connect(&dialer, &address).await.unwrap_err();
    assert!(
        error.contains("refused") && error.contains("remembered one, because the DNS look-up of peer.test"),
        "{error}"
    );
}

#[tokio::test]
async fn w12_a_look_up_is_no_part_of_the_time_to_connect() {
    let (dns, (_listener, address)) = (Dns::at("127.0.0.1"), peer("127.0.0.1").await);
    let dialer = dns.dialer().0.settings(ChannelSettings::default());
    dns.hold(true);
    let slow = async {
        sleep(ChannelSettings::default().connect_timeout.mul_f32(1.2)).await;
        dns.hold(false);
    };
    tokio::join!(connect(&dialer, &address), slow).0.unwrap();
}

#[tokio::test]
async fn w12_a_failed_or_slow_first_look_up_is_reported_as_dns() {
    let (dns, (_listener, address)) = (Dns::default(), peer("127.0.0.1").await);
    let (dialer, resolver) = dns.dialer();
    let error = ManagerClient::new(dialer.dial(&address)).routing().await.unwrap_err().to_string();
    assert!(error.contains("the DNS look-up of peer.test failed: no such name"), "{error}");

    dns.change(|zone| (zone.ip, zone.is_held) = (Some("127.0.0.1"), true));
    let client = ManagerClient::new(dialer.dial(&address.as_str().replace("peer", "other").parse().unwrap()));
    let error = client.deadline(Duration::from_millis(200)).routing().await.unwrap_err();
    let is_dns = |why: &str| why.contains("the DNS look-up of other.test has no answer yet");
    assert!(matches!(&error, CallError::Unreachable(why) if is_dns(&why.why)), "{error}");
    // The look-up outlasts its caller, and serves the next.
    dns.hold(false);
    until(|| resolver.knows("other.test", "127.0.0.1")).await;
}

#[tokio::test]
async fn w12_a_connection_under_way_turns_to_the_new_address_of_a_name() {
    let dns = Dns::at("127.0.0.1");
    let resolver = dns.resolver(Refresh::DEFAULT);
    resolver.resolve("peer.test").await.unwrap();
    dns.change(|zone| (zone.ip, zone.is_held) = (Some("127.0.0.2"), true));
    let name = resolver.resolve("peer.test").await.unwrap();
    // The old address drops packets, as that of a deleted pod does.
    let attempt = |addresses: Arc<[SocketAddr]>| {
        dns.hold(false);
        async move { if addresses[0].ip().to_string() == "127.0.0.2" { Ok(()) } else { std::future::pending().await } }
    };
    timeout(PATIENCE, name.connect(attempt)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn w12_a_quick_answer_is_preferred_to_the_remembered_address() {
    let (name, address) = (Name::new("peer.test"), |ip: &str| vec![SocketAddr::new(ip.parse().unwrap(), 0)]);
    name.answer(name.ask().unwrap(), Ok(address("127.0.0.1")));
    let asked = name.ask().unwrap();
    let used = async { name.resolved().await.map(|()| name.addresses()).unwrap() };
    let answer = async {
        tokio::task::yield_now().await;
        name.answer(asked, Ok(address("127.0.0.2")));
    };
    assert_eq!(*tokio::join!(used, answer).0, address("127.0.0.2"));
}

#[tokio::test]
async fn w12_kept_names_are_refreshed_in_the_background_until_nobody_keeps_them() {
    let (dns, often) = (Dns::default(), Duration::from_millis(10));
    let resolver = dns.resolver(Refresh { after_answer: often, after_failure: often });
    let kept = resolver.keep(["peer.test"].into_iter());
    for ip in ["127.0.0.1", "127.0.0.2"] {
        dns.change(|zone| zone.ip = Some(ip));
        until(|| resolver.knows("peer.test", ip)).await;
    }
    drop(kept);
    until(|| !resolver.state().is_refreshing).await;
}

struct Witnessed;

#[async_trait]
impl Manager for Witnessed {
    async fn register(&self, _: Registration) -> Result<Grant, CallError> {
        let managers = vec!["witness.test:1".parse::<Address>().unwrap()].try_into().unwrap();
        let [lease, ride_through] = [6000, 300_000].map(|ms| Ttl::from_ms(ms).unwrap());
        Ok(Grant { witnessing: Witnessing::On(Terms { managers, lease, ride_through }), ..grant() })
    }
}

#[tokio::test]
async fn w12_other_managers_and_witnesses_are_looked_up_before_they_are_called() {
    let (dns, (listener, address)) = (Dns::at("127.0.0.1"), peer("127.0.0.1").await);
    tokio::spawn(ManagerServer::new(Arc::new(Witnessed)).serve(listener, std::future::pending()));
    let (dialer, resolver) = dns.dialer();
    let managers = Managers::dial(dialer, &[address, "standby.test:1".parse().unwrap()]);
    managers.register(registration()).await.unwrap();
    until(|| ["standby.test", "witness.test"].iter().all(|host| resolver.knows(host, "127.0.0.1"))).await;
}

#[tokio::test]
async fn w12_look_ups_under_way_and_remembered_names_are_bounded() {
    let dns = Dns::at("127.0.0.1");
    let resolver = dns.resolver(Refresh::DEFAULT);
    dns.hold(true);
    let hosts: Vec<_> = (0..2 * MAX_RUNNING).map(|number| format!("host-{number}.test")).collect();
    let _kept = [(); 10].map(|()| resolver.keep(hosts.iter().map(String::as_str)));
    until(|| dns.change(|zone| zone.asked.len()) >= MAX_RUNNING).await;
    assert_eq!(resolver.state().threads, MAX_RUNNING);
    assert!(resolver.state().queue.len() <= MAX_UNDER_WAY * hosts.len());
    dns.hold(false);
    until(|| resolver.state().threads == 0).await;

    for number in 0..MAX_NAMES {
        resolver.state().name(&format!("passing-{number}.test")).unwrap();
    }
    assert_eq!(resolver.state().names.len(), MAX_NAMES);
    assert!(hosts.iter().all(|host| resolver.knows(host, "127.0.0.1")), "a kept name is never forgotten");
}
