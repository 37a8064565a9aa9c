//! `GET /v1/where/KEY`: a key's shard and its owner. Gateways and managers both serve it.
//!
//! The key is the rest of the path, percent-decoded. The answer may be out of date. That is safe, because an executor
//! itself checks whether it owns a shard.

use crate::http::unreadable;
use crate::problem::Problem;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{Uri, header};
use axum::routing::get;
use leasehold_model::error::CallError;
use leasehold_model::membership::Routing;
use leasehold_model::message::Route;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{InvalidValue, ShardCount};
use leasehold_rpc::manager::Manager;
use serde_json::{Value, json};

/// A manager's routes for lookups and for presence. A manager that does not lead answers `NOT_LEADER`.
pub fn at_manager(manager: impl Manager + Clone) -> axum::Router {
    crate::presence::at_manager(manager.clone()).merge(routes(move || {
        let manager = manager.clone();
        async move { manager.routing().await }
    }))
}

/// A gateway's route for lookups. It answers from the router's table, so it also works while no manager runs.
pub(crate) fn at_gateway(router: crate::router::Router) -> axum::Router {
    routes(move || {
        let table = router.routing().map(|(routing, _)| routing);
        let missing = || CallError::unreachable(router.not_ready().unwrap_or("no routing table yet"));
        std::future::ready(table.ok_or_else(missing))
    })
}

/// Builds the routes for lookups. Each request gets its routing table by calling `table`.
fn routes<F>(table: impl Fn() -> F + Clone + Send + Sync + 'static) -> axum::Router
where
    F: Future<Output = Result<Routing, CallError>> + Send + 'static,
{
    let answer = move |key: Result<Path<String>, PathRejection>, uri: Uri| async move {
        let Path(key) = key.map_err(|rejection| unreadable(&uri, &rejection))?;
        let found = table().await.and_then(|table| locate(&table, &key)).map_err(|error| Problem::failed(&error))?;
        let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
        Ok::<_, Problem>((headers, format!("{found}\n")))
    };

    let no_key = async || Problem::invalid(InvalidValue::new("key", "", "a key after /v1/where/"));
    axum::Router::new().route("/v1/where/{*key}", get(answer)).route("/v1/where/", get(no_key))
}

/// The JSON answer for `key`: its shard, that shard's state, and its owner if it has one.
fn locate(Routing { table, members, .. }: &Routing, key: &str) -> Result<Value, CallError> {
    let count = u32::try_from(table.routes.len()).ok().and_then(|count| ShardCount::new(count).ok());
    let count = count.ok_or_else(|| CallError::unreachable("the routing table has no shards"))?;
    let shard = shard_of_key(key, count);

    let state = match table.routes[shard.index()] {
        Route::Owned(..) => "owned",
        Route::Releasing(_) => "releasing",
        Route::Unassigned => "unassigned",
    };
    let (owner, epoch) = table.owner(shard).unzip();
    let mut found = json!({
        "key": key,
        "shard": shard,
        "shard_count": count,
        "state": state,
        "owner": owner,
        "epoch": epoch,
        "revision": table.revision,
    });

    if owner.is_some_and(|owner| members.tunnels.get(&owner.executor).is_some()) {
        found["owner"]["tunnelled"] = true.into();
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use leasehold_model::message::{Owner, RoutingTable};
    use leasehold_model::{Address, ClusterName, ExecutorId, ExecutorName, ManagerId, Revision, ShardEpoch};
    use std::sync::Arc;
    use tower::ServiceExt;

    /// Asks a table of 16 shards, of which 3 is owned and 4 is being released.
    async fn ask(key: &str) -> (u16, Value) {
        let owner = Owner {
            executor: ExecutorId::from_u128(1),
            name: ExecutorName::new("a").unwrap(),
            address: Address::new("a:80").unwrap(),
        };
        let mut table = RoutingTable {
            cluster: ClusterName::new("test").unwrap(),
            manager: ManagerId::from_u128(2),
            revision: Revision(9),
            owners: vec![owner],
            routes: vec![Route::Unassigned; 16],
        };
        table.routes[3] = Route::Owned(0, ShardEpoch::new(7).unwrap());
        table.routes[4] = Route::Releasing(0);
        let routes = routes(move || std::future::ready(Ok(Arc::new(table.clone()).into())));
        let request = Request::get(format!("/v1/where/{key}")).body(Body::empty()).unwrap();
        let (head, body) = routes.oneshot(request).await.unwrap().into_parts();
        (head.status.as_u16(), serde_json::from_slice(&to_bytes(body, 4096).await.unwrap()).unwrap())
    }

    #[tokio::test]
    async fn the_rest_of_the_path_is_decoded_and_its_owner_named() {
        let expected = json!({
            "key": "kv/Grüße", "shard": 3, "shard_count": 16, "state": "owned", "epoch": 7, "revision": 9,
            "owner": { "executor": "00000000-0000-0000-0000-000000000001", "name": "a", "address": "a:80" },
        });
        for key in ["kv/Gr%C3%BC%C3%9Fe", "kv%2FGr%C3%BC%C3%9Fe"] {
            assert_eq!(ask(key).await, (200, expected.clone()));
        }
        assert_eq!(ask("/a+b%2541/").await.1["key"], "/a+b%41/");
    }

    #[tokio::test]
    async fn a_shard_that_nobody_serves_has_a_state_and_no_owner() {
        for (key, state) in [("a/b", "releasing"), ("kv/12", "unassigned")] {
            let (status, found) = ask(key).await;
            assert_eq!(
                json!([status, found["state"], found["owner"], found["epoch"]]),
                json!([200, state, null, null])
            );
        }
    }

    #[tokio::test]
    async fn a_missing_or_undecodable_key_is_refused_by_name() {
        for (key, field) in [("", "key"), ("%FF", "path")] {
            let (status, problem) = ask(key).await;
            assert_eq!((status, problem["field"].as_str()), (400, Some(field)), "{problem}");
        }
    }
}
