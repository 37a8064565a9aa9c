//! The examples `carts` and `rooms` against the `shard-manager` binary and PostgreSQL.

#[expect(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/carts.rs"]
mod carts;
#[expect(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/rooms.rs"]
mod rooms;

use crate::curl::curl;
use crate::processes::{PATIENCE, Place, free_address, wait_for};
use leasehold_harness::{Postgres, Proxy, Relay};
use serde_json::json;
use std::error::Error;
use std::net::TcpStream;
use std::thread::{self, JoinHandle};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

const LONG_LEASE: &str = "--set=lease.duration=1h";

/// An example on a runtime of its own, which ends with it.
struct Service {
    address: String,
    stop: Option<oneshot::Sender<()>>,
    thread: JoinHandle<Result<(), String>>,
}

impl Service {
    fn start<F>(serve: F, manager: &str, database: &str) -> Self
    where
        F: AsyncFnOnce(&str, &str, &str, oneshot::Receiver<()>) -> Result<(), Box<dyn Error>> + Send + 'static,
    {
        let (address, (stop, stopped)) = (free_address(), oneshot::channel());
        let [manager, own, database] = [manager, &address, database].map(str::to_owned);
        let thread = thread::spawn(move || {
            let result = Runtime::new().unwrap().block_on(serve(&manager, &own, &database, stopped));
            result.map_err(|error| error.to_string())
        });
        wait_for("the service to listen", || {
            (thread.is_finished() || TcpStream::connect(&address).is_ok()).then_some(())
        });
        Self { address, stop: Some(stop), thread }
    }

    fn carts(manager: &str, database: &str) -> Self {
        Self::start(async |m, a, d, stop| carts::serve(m, a, d, stop).await, manager, database)
    }

    /// Repeats a request until it succeeds, and returns the body.
    fn call(&self, method: &str, path: &str) -> serde_json::Value {
        wait_for(path, || Some(curl(&self.address, path, &["-X", method])).filter(|answer| answer.0 == 200)).1
    }

    /// A WebSocket, or the status of the refusal.
    fn connect(&self, room: &str) -> Result<WebSocket<TcpStream>, u16> {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        match tungstenite::client(format!("ws://{}/{room}", self.address), stream) {
            Ok((socket, _)) => Ok(socket),
            Err(tungstenite::HandshakeError::Failure(tungstenite::Error::Http(answer))) => Err(answer.status().into()),
            Err(error) => panic!("{error}"),
        }
    }

    fn stop(mut self) -> Result<(), String> {
        self.stop = None;
        self.thread.join().unwrap()
    }
}

/// E8.
#[test]
fn a_write_held_back_through_a_lapse_is_refused_once_the_shard_is_loaded_again() {
    let (place, database, grpc) = (Place::new(), Postgres::start(), free_address());
    let start_manager = || place.manager_at(&grpc, &["--set=cluster.shard_count=1"]);
    let (mut manager, proxy) = (start_manager(), Proxy::before(database.port()));
    let service = Service::carts(&grpc, &database.url_at(proxy.port()));
    service.call("PUT", "/carts/alice/milk");
    // A refused write changes nothing, so a trigger shows that it has arrived.
    database.sql(
        "CREATE TABLE arrived ();
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO arrived DEFAULT VALUES; RETURN NULL; END';
        CREATE TRIGGER note AFTER INSERT ON cart_item FOR EACH STATEMENT EXECUTE FUNCTION note()",
    );

    proxy.set(Relay::HoldRequestsWith("eggs"));
    thread::scope(|scope| {
        // The call fails when the lease lapses.
        scope.spawn(|| {
            while proxy.held() == 0 {
                assert_ne!(curl(&service.address, "/carts/alice/eggs", &["-X", "PUT"]).0, 200);
            }
        });
        wait_for("the write to be held", || (proxy.held() > 0).then_some(()));
        manager.kill();
    });
    let _manager = start_manager();
    assert_eq!(service.call("GET", "/carts/alice"), json!(["milk"]));

    proxy.set(Relay::Pass);
    wait_for("the write to arrive", || (database.sql("SELECT count(*) FROM arrived") != "0").then_some(()));
    assert_eq!(database.sql("SELECT item FROM cart_item"), "milk", "the database has what the service does not show");
    service.call("PUT", "/carts/alice/tea");
}

#[test]
fn carts_refuses_a_cluster_with_another_shard_count_than_its_database() {
    let (places, database) = ([Place::new(), Place::new()], Postgres::start());
    let mut four = places[0].manager_with(&["--set=cluster.shard_count=4", LONG_LEASE]);
    let mut five = places[1].manager_with(&["--set=cluster.shard_count=5", LONG_LEASE]);
    let first = Service::carts(&four.address(), &database.url());
    first.call("PUT", "/carts/alice/milk");

    let error = Service::carts(&five.address(), &database.url()).stop().unwrap_err();
    assert!(error.contains("shard") && error.contains('4') && error.contains('5'), "{error}");
    first.stop().unwrap();
    assert_eq!(Service::carts(&four.address(), &database.url()).call("GET", "/carts/alice"), json!(["milk"]));
}

/// E10.
#[test]
fn a_stop_with_open_sockets_runs_on_revoked_and_loses_no_message() {
    let (place, database) = (Place::new(), Postgres::start());
    let mut manager = place.manager_with(&["--set=cluster.shard_count=2", LONG_LEASE]);
    let serve = async |m: &str, a: &str, d: &str, stop| rooms::serve(m, a, d, stop).await;
    let mut service = Service::start(serve, &manager.address(), &database.url());
    let mut sockets = ["lobby", "lobby", "games"].map(|room| wait_for(room, || service.connect(room).ok()));
    for socket in &mut sockets {
        socket.send(Message::text("early")).unwrap();
        assert_eq!(socket.read().unwrap(), Message::text("early"));
    }

    service.stop = None;
    for room in ["lobby", "games"] {
        assert_eq!(wait_for("the hand-over to begin", || service.connect(room).err()), 503);
    }
    // The loops have been told to end, so only `on_revoked` can save these.
    for socket in &mut sockets {
        socket.send(Message::text("late")).unwrap();
        let close = wait_for("a close frame", || match socket.read().unwrap() {
            Message::Close(frame) => frame,
            Message::Text(_) | Message::Binary(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => None,
        });
        assert_eq!(close.code, CloseCode::Restart);
        assert!(matches!(socket.read(), Err(tungstenite::Error::ConnectionClosed)));
    }
    service.stop().unwrap();
    let saved = database.sql("SELECT room, body, count(*) FROM message GROUP BY 1, 2 ORDER BY 1, 2");
    assert_eq!(saved, "games|early|1\ngames|late|1\nlobby|early|2\nlobby|late|2");
}
