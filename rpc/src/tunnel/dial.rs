//! The steps of dialling a gateway.

use super::Body;
use super::handshake::{check_answer, value};
use crate::channel::{Dialer, Io};
use crate::security::client::CertificateRefused;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use leasehold_model::Address;
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::codegen::http::header::HOST;
use tonic::codegen::http::{HeaderMap, Request};

/// How long one address is tried alone before the next is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);

/// Runs one step under its deadline. `awaited` names what did not come.
pub(super) async fn step<T>(
    awaited: &str,
    within: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no {awaited} within {within:?}"));
    timeout(within, work).await.map_err(late)?
}

/// The indices below `count`, from `first` round to the one before it.
pub(super) fn in_turn(first: usize, count: usize) -> Vec<usize> {
    (0..count).map(|offset| (first % count + offset) % count).collect()
}

/// Returns the first attempt to succeed, or the last error. Each starts when the one before has failed or had its head
/// start, so a peer that drops packets costs no whole deadline.
pub(super) async fn race<T, F>(order: &[usize], attempt: impl Fn(usize) -> F) -> io::Result<(usize, T)>
where
    F: Future<Output = io::Result<T>>,
{
    let (mut waiting, mut running) = (order.iter(), FuturesUnordered::new());
    let mut last_error = io::Error::other("there is no address to dial");
    loop {
        if let Some(&index) = waiting.next() {
            let attempt = attempt(index);
            running.push(async move { Ok((index, attempt.await?)) });
        }
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(won)) => return Ok(won),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

/// Sends the upgrade request with the join token. Returns the answer's headers and the bare connection.
pub(super) async fn upgrade(
    dialer: &Dialer,
    io: Box<dyn Io>,
    gateway: &Address,
    path: &str,
    headers: HeaderMap,
) -> io::Result<(HeaderMap, Box<dyn Io>)> {
    let broken = |error: hyper::Error| {
        if let Some(refused) = CertificateRefused::behind(&error) {
            return refused;
        }
        let error = crate::status::with_causes(error.to_string(), &error);
        io::Error::other(format!("{error}; check that this is a gateway's tunnels.address"))
    };
    let mut request = Request::get(path).header(HOST, value(gateway)).body(Body::empty()).map_err(io::Error::other)?;
    request.headers_mut().extend(headers);
    dialer.present(&mut request);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await.map_err(broken)?;
    let exchange = async {
        let mut answer = sender.send_request(request).await.map_err(broken)?;
        check_answer(&answer)?;
        let upgraded = hyper::upgrade::on(&mut answer).await.map_err(broken)?;
        Ok((answer.into_parts().0.headers, Box::new(TokioIo::new(upgraded)) as Box<dyn Io>))
    };
    let driven = async { connection.with_upgrades().await.map_err(broken) };
    Ok(futures::future::try_join(exchange, driven).await?.0)
}
