//! The check for a pooler's transaction mode, while another client of the pooler frees a session.

use crate::writes::cluster;
use leasehold_harness::{Pooler, Postgres, Proxy, Relay, wait_until};
use leasehold_persistence::cluster::{Error, PostgresClusterStore};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{Connection, raw_sql};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);

/// Connects another client, which holds one of the pooler's sessions in an open transaction.
async fn hold_a_session(url: &str) -> PgConnection {
    let options = url.parse::<PgConnectOptions>().unwrap().extra_float_digits(None);
    let mut connection = PgConnection::connect_with(&options).await.unwrap();
    raw_sql("BEGIN").execute(&mut connection).await.unwrap();
    connection
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_mode_is_refused_when_a_session_becomes_free_during_the_check() {
    let server = Postgres::start();
    for order in ["server_round_robin = 0", "server_round_robin = 1"] {
        let pooler = Pooler::start_with(&server, "transaction", order);
        let mut neighbour = hold_a_session(&server.url_at(pooler.port())).await;
        let proxy = Proxy::before(pooler.port());
        proxy.set(Relay::HoldRequestsWith("BEGIN"));

        let url = server.url_at(proxy.port());
        let opening =
            tokio::spawn(async move { PostgresClusterStore::open(&url, &cluster(), Default::default()).await });
        wait_until("the check begins its transaction", PATIENCE, || proxy.held() > 0);
        raw_sql("COMMIT").execute(&mut neighbour).await.unwrap();
        proxy.set(Relay::Pass);

        let opened = opening.await.unwrap().map(drop);
        let is_refused = matches!(&opened, Err(Error::Incompatible(why)) if why.contains("one connection met"));
        assert!(is_refused, "{order}: {opened:?}");
    }
}
