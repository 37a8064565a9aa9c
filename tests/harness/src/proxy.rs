//! Stands between a client and a server on the loopback, and holds or loses what they say.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// What happens to what is said from now on, on every connection that is there; on later ones everything passes, but for
/// [`StopRequests`](Relay::StopRequests) and [`HoldRequestsWith`](Relay::HoldRequestsWith).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// It is passed on.
    Pass,
    /// Requests are held until something else is set; they arrive then, even if the client has gone.
    HoldRequests,
    /// The same, and on later connections too.
    StopRequests,
    /// Only requests that contain this text are held, on later connections too.
    HoldRequestsWith(&'static str),
    /// Answers are held until something else is set.
    HoldAnswers,
    /// Requests and answers pass at so many bytes a second.
    Throttle(u32),
    /// The first answer is thrown away, and its connection cut.
    LoseAnswers,
}

#[derive(Debug)]
struct State {
    /// With how many connections there were when it was set.
    relay: Mutex<(Relay, usize)>,
    server_port: AtomicU16,
    passes_closes: AtomicBool,
    held: AtomicUsize,
    let_go: AtomicUsize,
    connections: AtomicUsize,
    bytes: AtomicUsize,
}

impl State {
    fn relay(&self, connection: usize) -> Relay {
        let (relay, connections) = *self.relay.lock().unwrap_or_else(PoisonError::into_inner);
        if connection < connections || matches!(relay, Relay::StopRequests | Relay::HoldRequestsWith(_)) {
            relay
        } else {
            Relay::Pass
        }
    }
}

/// See the module's documentation. Its threads end with the test's process.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: Arc<State>,
}

impl Proxy {
    /// Before the server at `port`.
    ///
    /// # Panics
    /// When there is no port to listen on.
    #[must_use]
    pub fn before(port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let own = listener.local_addr().expect("the listener's address").port();
        let [held, let_go, connections, bytes] = <[AtomicUsize; 4]>::default();
        let state = Arc::new(State {
            server_port: port.into(),
            passes_closes: false.into(),
            relay: Mutex::new((Relay::Pass, 0)),
            held,
            let_go,
            connections,
            bytes,
        });
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let port = shared.server_port.load(Ordering::SeqCst);
                // A server that does not run takes no connection: neither does this.
                let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { continue };
                let number = shared.connections.fetch_add(1, Ordering::SeqCst);
                for stream in [&client, &server] {
                    stream.set_nodelay(true).expect("a socket option");
                }
                let back = (server.try_clone().expect("a socket"), client.try_clone().expect("a socket"));
                let (one, other) = (Arc::clone(&shared), Arc::clone(&shared));
                thread::spawn(move || relay(back, (&one, number), Relay::HoldAnswers));
                thread::spawn(move || relay((client, server), (&other, number), Relay::HoldRequests));
            }
        });
        Self { port: own, state }
    }

    /// Tells the server when a client has closed, after what was held. Otherwise the server keeps that client's session.
    #[must_use]
    pub fn passing_closes(self) -> Self {
        self.state.passes_closes.store(true, Ordering::SeqCst);
        self
    }

    /// Where it listens, on the loopback.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends later connections to `port`, as a changed DNS name does.
    pub fn redirect(&self, port: u16) {
        self.state.server_port.store(port, Ordering::SeqCst);
    }

    /// From now on.
    pub fn set(&self, relay: Relay) {
        *self.state.relay.lock().unwrap_or_else(PoisonError::into_inner) = (relay, self.connections());
    }

    /// How many messages were held or lost so far.
    #[must_use]
    pub fn held(&self) -> usize {
        self.state.held.load(Ordering::SeqCst)
    }

    /// How many messages that were held have been passed on since.
    #[must_use]
    pub fn let_go(&self) -> usize {
        self.state.let_go.load(Ordering::SeqCst)
    }

    /// How many bytes were passed on so far, in both directions.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.bytes.load(Ordering::SeqCst)
    }

    /// How many connections were made so far.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.state.connections.load(Ordering::SeqCst)
    }
}

/// One direction, in which `hold` is what may hold it.
fn relay((mut from, mut to): (TcpStream, TcpStream), (state, number): (&State, usize), hold: Relay) {
    let mut buffer = [0; 65536];
    let is = |relay: Relay| {
        let set = state.relay(number);
        set == relay || set == Relay::StopRequests && relay == Relay::HoldRequests
    };
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if hold == Relay::HoldAnswers && is(Relay::LoseAnswers) {
            state.held.fetch_add(1, Ordering::SeqCst);
            // An error means that somebody cut it before.
            let _ = to.shutdown(Shutdown::Both);
            return;
        }
        let holds = || match (hold, state.relay(number)) {
            (Relay::HoldRequests, Relay::HoldRequestsWith(text)) => {
                String::from_utf8_lossy(&buffer[..length]).contains(text)
            }
            _ => is(hold),
        };
        let held = holds();
        if held {
            state.held.fetch_add(1, Ordering::SeqCst);
            while holds() {
                thread::sleep(Duration::from_millis(2));
            }
        }
        if let Relay::Throttle(rate) = state.relay(number) {
            thread::sleep(Duration::from_secs(length as u64) / rate);
        }
        state.bytes.fetch_add(length, Ordering::SeqCst);
        let passed = to.write_all(&buffer[..length]);
        if held {
            state.let_go.fetch_add(1, Ordering::SeqCst);
        }
        if passed.is_err() {
            return;
        }
    }
    // What was held arrives although its sender has gone, so the server can always answer.
    if hold == Relay::HoldAnswers {
        let _ = to.shutdown(Shutdown::Both);
    } else if state.passes_closes.load(Ordering::SeqCst) {
        let _ = to.shutdown(Shutdown::Write);
    }
}
