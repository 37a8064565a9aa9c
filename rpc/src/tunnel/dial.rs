//! The steps of dialling that both kinds of connection to a gateway share: trying several
//! addresses, and the HTTP upgrade.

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

/// Runs one step under its deadline. `awaited` names what the step waits for, for the error's text.
pub(super) async fn step<T>(
    awaited: &str,
    within: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no {awaited} within {within:?}"));
    timeout(within, work).await.map_err(late)?
}

/// All indexes below `count`, beginning at `first` and wrapping around.
pub(super) fn in_turn(first: usize, count: usize) -> Vec<usize> {
    (0..count).map(|offset| (first % count + offset) % count).collect()
}

/// Tries the indexes in `order`, and returns the first attempt that succeeds, or else the last error.
///
/// Each attempt starts when an earlier one has failed or has had its head start. So a peer that drops packets does not
/// cost a whole deadline.
pub(super) async fn race<T, F>(order: &[usize], attempt: impl Fn(usize) -> F) -> io::Result<(usize, T)>
where
    F: Future<Output = io::Result<T>>,
{
    let mut waiting = order.iter();
    let mut running = FuturesUnordered::new();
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
        let (head, _) = answer.into_parts();
        Ok((head.headers, Box::new(TokioIo::new(upgraded)) as Box<dyn Io>))
    };
    let driven = async { connection.with_upgrades().await.map_err(broken) };
    let (upgraded, ()) = futures::future::try_join(exchange, driven).await?;
    Ok(upgraded)
}
