//! Ways to use a release that its frozen program does not show.

use crate::curl::curl;
use crate::processes::{PATIENCE, Place};
use leasehold::router::{Router, RouterSettings};
use leasehold_model::membership::Routing;
use leasehold_model::message::Invocation;
use leasehold_model::{Address, AgentId, CallError, Refusal};
use leasehold_rpc::api::*;
use leasehold_rpc::channel::*;
use leasehold_rpc::client::*;
use leasehold_rpc::managers::*;
use std::sync::Arc;
use tokio::time::timeout;

#[tokio::test]
async fn a_routers_methods_can_be_called_by_path() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let managers = Managers::dial(Dialer::tcp(), &[manager.address().parse().unwrap()]);
    let dial = |to: &Address| Ok(Arc::new(AgentClient::new(Dialer::tcp().dial(to))) as Arc<dyn InvokeApi>);
    let router = Router::new(managers, Arc::new(dial), RouterSettings::default());
    timeout(PATIENCE, Router::subscribe(&router).wait_for(Option::is_some)).await.unwrap().unwrap();
    assert!(Router::route(&router, &"counter/a".parse().unwrap()).is_some());
    // A program may name every field, so the struct cannot get another.
    let Routing { table, members, parked, reconnect_grace, sent_at_ms } = Router::routing(&router).unwrap().0;
    assert_eq!(Routing { members, reconnect_grace, sent_at_ms, ..Routing::from(table) }.parked, parked);
    let inner: &leasehold_gateway::router::Router = &router;
    assert_eq!(Router::not_ready(&router), inner.not_ready());
    assert!(std::ptr::eq(Router::metrics(&router), inner.metrics()));
}

#[tokio::test]
async fn glob_imports_make_no_call_ambiguous() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let mut executor = place.executor(&manager.address(), "executor-1", &[]);
    place.invoke(&manager.address(), "counter/a", "get");
    let dial = |address: String| Dialer::tcp().dial(&address.parse().unwrap());
    ManagerClient::new(dial(manager.address())).routing_table().await.unwrap();

    let (client, agent) = (AgentClient::new(dial(executor.address())), "counter/a".parse::<AgentId>().unwrap());
    let call =
        Invocation { agent: agent.clone(), method: "absent".into(), payload: b"{}".into(), idempotency_key: None };
    let answer = client.invoke(call, PATIENCE).await;
    assert!(matches!(answer, Err(CallError::Refused(Refusal::UnknownMethod { .. }))), "{answer:?}");
    client.delete(agent, PATIENCE).await.unwrap();
}

#[test]
fn a_reservation_ignores_a_query_without_its_fields() {
    let place = Place::new();
    let mut manager = place.manager_with(&["--set=quota.tokens.capacity=10"]);
    let mut gateway = place.gateway(&manager.address());
    let (http, path) = (gateway.logged("routing", "http"), "/v1/quotas/tokens/reservations");
    let query = "?trace=1&amounts=2&next=ttl&&%ff";
    let (status, open) = curl(&http, &format!("{path}{query}"), &["-d", r#"{"amount": 3}"#]);
    assert!(status == 201 && open["amount"] == 3, "{open}");
    let path = format!("{path}/{}{query}", open["id"].as_str().unwrap());
    assert_eq!(curl(&http, &path, &["-X", "PATCH", "-d", r#"{"ttl": "1h"}"#]).0, 200);
    assert_eq!(curl(&http, &format!("{path}&%75sed=2"), &["-X", "DELETE"]).1["field"], "query");
    assert_eq!(curl(&http, &path, &["-X", "DELETE"]).0, 204);
}
