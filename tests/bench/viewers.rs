//! What viewers of the operator's page cost renewals.

use crate::cluster::{Manager, folder, populate};
use crate::figure::{Measured, Result};
use crate::load::listener;
use crate::rounds::in_turns;
use crate::tls::renew_all;
use leasehold::page::{self, Source};
use leasehold_model::Address;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::security::Security;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const EXECUTORS: usize = 1000;
const CONNECTIONS: usize = 64;
const VIEWERS: usize = 200;
/// The ratio of one round varies by 0.1, which is more than the margin.
const ROUNDS: usize = 75;
/// Long enough for everything that the event stream does periodically.
const SPAN: Duration = Duration::from_secs(2);

/// `renewal_with_viewers`: 1,000 executors renew while 200 viewers read the event stream, and while none does.
pub async fn renewals() -> Result<Measured> {
    let folder = folder()?;
    let manager = Manager::start(&folder.path().join("manager.db"), 1024, Duration::from_millis(500)).await?;
    let members = Arc::new(populate(&manager, EXECUTORS).await?);
    let ((listener, address), (_stop, stopping)) = (listener().await?, tokio::sync::watch::channel(false));
    let source = Source::Local(manager.handle.clone(), manager.address.to_string());
    let routes = page::routes(source, &Security::default(), 4096, stopping, &mut Registry::default());
    let server = tokio::spawn(axum::serve(listener, routes).into_future());
    let clients: Arc<[_]> =
        (0..CONNECTIONS).map(|_| ManagerClient::new(Dialer::tcp().dial(&manager.address))).collect();
    let round = async |count: usize| -> Result<f64> {
        let mut viewers = JoinSet::new();
        for _ in 0..count {
            let mut events = timeout(Duration::from_secs(30), view(&address)).await??;
            viewers.spawn(async move { tokio::io::copy_buf(&mut events, &mut tokio::io::sink()).await });
        }
        let renewed = renew_all(&members, &clients, SPAN).await;
        if viewers.try_join_next().is_some() {
            return Err("a viewer lost its stream".into());
        }
        viewers.shutdown().await;
        renewed
    };
    let measured = in_turns(ROUNDS, async || round(VIEWERS).await, async || round(0).await).await?;
    drop(clients);
    server.abort();
    manager.stop().await?;
    Ok(measured)
}

/// Opens the stream and reads its first message, of which `processes` is the last part.
pub async fn view(address: &Address) -> Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(address.as_str()).await?;
    stream.write_all(b"GET /v1/events HTTP/1.1\r\nhost: bench\r\n\r\n").await?;
    let mut lines = BufReader::new(stream).lines();
    while lines.next_line().await?.ok_or("the event stream ended")? != "event: processes" {}
    lines.next_line().await?;
    Ok(lines.into_inner())
}
