//! The local page's routes about the cluster. Most of them pass the request on to the page at the leader's HTTP port.

use super::{Error, Local, Shared};
use crate::cli::manager::Asked;
use crate::cli::{Exit, Failure};
use crate::page::forward::{self, CALL_DEADLINE, STREAM_DEADLINE};
use crate::page::source::NoReport;
use axum::Json;
use axum::extract::Request;
use axum::response::Response;
use futures::future::OptionFuture;
use leasehold_model::Address;
use leasehold_model::status::Detail;
use leasehold_rpc::manager::Manager;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A manager's default port for gRPC, as it is written in an address.
const DEFAULT_GRPC_PORT: &str = "7470";
/// A manager's default port for HTTP.
const DEFAULT_HTTP_PORT: u16 = 7471;

/// The first sentence of `status`, and the problems that executors report.
pub(super) async fn problems(local: Shared) -> Result<Json<Value>, Error> {
    let ask = local.connections.managers().await;
    let status = ask.answer(ask.manager().status(Detail::Full)).await?;
    ask.check_cluster(&status)?;
    Ok(Json(json!({ "summary": status.summary, "problems": status.problems })))
}

pub(super) async fn call(local: Shared, request: Request) -> Result<Response, Error> {
    Ok(pass_on(&local, request, CALL_DEADLINE).await?)
}

/// The leader's event stream, or one event that says why it cannot be had.
pub(super) async fn events(local: Shared, request: Request) -> Response {
    let patience = STREAM_DEADLINE + Duration::from_secs(1);
    let why = match timeout(patience, pass_on(&local, request, STREAM_DEADLINE)).await {
        Ok(Ok(answer)) => return answer,
        Ok(Err(failure)) => failure.message,
        Err(_) => "no manager answers".to_owned(),
    };
    forward::absent(&NoReport { reason: format!("The cluster's state is unknown: {why}."), leader_http: None })
}

async fn pass_on(local: &Local, request: Request, within: Duration) -> Result<Response, Failure> {
    let request = request.into_parts().0;
    let ask = local.connections.managers().await;
    let address = match &local.options.manager_http {
        Some(address) => address.clone(),
        None => find_page(&ask).await?,
    };

    let mut onward = forward::readdressed(&address, &request);
    if let Some(headers) = onward.headers_mut() {
        ask.dialer.security().present_join_token(headers);
    }
    let answer = forward::exchange(&ask.dialer, &address, onward, Instant::now() + within).await?;
    Ok(answer.map(forward::cut_when_silent))
}

/// Finds the leader's HTTP address. If the database does not have the port, the default HTTP port is assumed, but only
/// if the leader's gRPC port is the default too. A wrong guess would send the join token to an unrelated process.
async fn find_page(ask: &Asked) -> Result<Address, Failure> {
    let managers = ask.manager();
    let values = ask.values();
    let status = ask.answer(managers.status(Detail::Brief)).await?;
    ask.check_cluster(&status)?;
    let leader = managers.preferred();
    let (host, grpc) = leader.as_str().rsplit_once(':').expect("an address has a port");

    let stored = OptionFuture::from(values.as_ref().map(|it| it.http_port(&leader))).await;
    let port = match stored.unwrap_or(Ok(None)) {
        Ok(Some(port)) => port,
        _ if grpc == DEFAULT_GRPC_PORT => DEFAULT_HTTP_PORT,
        unknown => {
            let cause = unknown.err().map(|error| format!(" ({error})")).unwrap_or_default();
            let why = format!("the HTTP port of the manager {leader} was not found{cause}; give --manager-http");
            return Err(Failure::new(Exit::BadConfiguration, why));
        }
    };
    Ok(Address::new(format!("{host}:{port}"))?)
}
