//! Writes that change only records.

use crate::supervision::Panicking;
use crate::world::{Network, World, local, settings};
use leasehold_actors::clock::VirtualClock;
use leasehold_actors::manager::{ManagerContext, ManagerMetrics, start};
use leasehold_model::error::CallError;
use leasehold_model::quota::{Definition, Limit, QuotaChange, WhenExhausted};
use leasehold_persistence::cluster::memory::{Fault, Op};
use leasehold_rpc::manager::Manager;
use prometheus_client::registry::Registry;
use std::sync::Arc;

fn define(name: &str) -> QuotaChange {
    let limit = Limit::Concurrency { slots: 2, linger_ms: 0 };
    QuotaChange::Set(name.parse().unwrap(), Definition { limit, when_exhausted: WhenExhausted::Wait })
}

#[tokio::test(start_paused = true)]
async fn a_write_of_records_alone_is_looked_up_when_its_outcome_is_unknown() {
    local(async {
        let w = World::new(8).await;
        w.manager.change_quota(define("first")).await.unwrap();
        w.store.inject(Op::Commit, [Fault::LoseRequest]);
        assert_eq!(w.manager.change_quota(define("lost")).await.unwrap_err().reason(), "STORE_UNAVAILABLE");
        w.store.inject(Op::Commit, [Fault::LoseAnswer]);
        w.manager.change_quota(define("kept")).await.unwrap();
        assert_eq!(Vec::from_iter(w.stored().stored_records().into_keys()), ["quota/first", "quota/kept"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_custom_store_that_drops_records_refuses_quotas() {
    local(async {
        let with = ManagerContext {
            proven: None,
            timelines: None,
            witnesses: None,
            links: Arc::new(Network::default()),
            clock: Arc::new(VirtualClock::start()),
            metrics: ManagerMetrics::register(&mut Registry::default()),
        };
        let running = start(settings(8), Arc::new(Panicking::default()), with).await.unwrap();
        let error = running.handle.change_quota(define("jobs")).await.unwrap_err();
        assert!(matches!(error, CallError::Refused(_)) && error.to_string().contains("keeps records"), "{error}");
        assert_eq!(running.handle.quotas(None).await.unwrap(), []);
    })
    .await;
}
