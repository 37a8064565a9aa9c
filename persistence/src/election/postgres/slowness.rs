//! Measures the round trip to a database that seems slow, and logs it if the leader's lease cannot bear it.
//!
//! A late answer alone does not tell how slow the database is. The statement may have waited for a lock, or needed
//! several round trips, or been given up. So the measurement sends empty requests on a session of its own.

use crate::postgres::{Failed, Server, within};
use sqlx::Connection;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// How many round trips must fit into the leader's lease. A new leader needs almost as many from taking the lock to its
/// first heartbeat, and again to load the state.
const ROUND_TRIPS_PER_LEASE: u32 = 10;
/// How many requests one measurement sends. The quickest counts, so that a single stall is not reported.
const PINGS: u32 = 3;
/// How long a measurement waits for each answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// The pause after a measurement that was not logged, and after one that was.
const MEASURE_EVERY: Duration = Duration::from_secs(10);
const LOG_EVERY: Duration = Duration::from_secs(60);

pub(super) struct Slowness {
    server: Arc<Server>,
    /// The longest round trip that the leader's lease can bear.
    bearable: Duration,
    /// Held during a measurement, and during the pause after it.
    measuring: Arc<Mutex<()>>,
}

impl Slowness {
    pub fn new(server: Arc<Server>, lease: Duration) -> Self {
        Self { server, bearable: lease / ROUND_TRIPS_PER_LEASE, measuring: Arc::default() }
    }

    /// Starts a measurement if a call has `waited` for longer than a round trip may take, unless one was made lately.
    pub fn note_wait(&self, waited: Duration) {
        if waited <= self.bearable {
            return;
        }
        let Ok(measuring) = Arc::clone(&self.measuring).try_lock_owned() else { return };

        let server = Arc::clone(&self.server);
        let bearable = self.bearable;
        tokio::spawn(async move {
            let pause = match measure(&server).await {
                Ok(round_trip) if round_trip > bearable => {
                    log(&server.place, round_trip);
                    LOG_EVERY
                }
                // The calls that fail report a database that does not answer.
                Ok(_) | Err(_) => MEASURE_EVERY,
            };
            sleep(pause).await;
            drop(measuring);
        });
    }
}

async fn measure(server: &Server) -> Result<Duration, Failed> {
    server.pooler.allow()?;
    let mut session = server.primary.connect(&server.address().await, PATIENCE).await?;

    let mut quickest = Duration::MAX;
    for _ in 0..PINGS {
        let sent = Instant::now();
        within(PATIENCE, session.connection.ping()).await?;
        quickest = quickest.min(sent.elapsed());
    }
    server.close(session).await;
    Ok(quickest)
}

fn log(place: &str, round_trip: Duration) {
    tracing::warn!(
        place,
        round_trip_ms = round_trip.as_millis(),
        "the database is slow, so this manager may be unable to lead; check its load and the network, or raise \
         leadership.leader_lease_ttl above {ROUND_TRIPS_PER_LEASE} round trips, and store.request_timeout and the \
         lease in proportion"
    );
}
