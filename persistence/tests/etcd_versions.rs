//! What newer versions of etcd refuse. A proxy in front of a real server gives their answers.

#![cfg(feature = "etcd")]

use crate::etcd_support::{cluster, count, draft, lead_options, options, register};
use hyper::body::Incoming;
use hyper::{Request, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use leasehold_harness::Etcd;
use leasehold_persistence::StateStore;
use leasehold_persistence::etcd::{EtcdConnection, EtcdOptions};
use tokio::net::TcpListener;
use tonic::{Status, body::Body, transport::Endpoint};
use tower::ServiceExt;

/// An endpoint that answers calls whose path starts with `path` with `refusal`, and passes the others to `etcd`.
async fn refusing(etcd: &Etcd, path: &'static str, refusal: Status) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let channel = Endpoint::from_shared(etcd.endpoint()).unwrap().connect_lazy();
    let service = service_fn(move |request: Request<Incoming>| {
        let (channel, refusal) = (channel.clone(), refusal.clone());
        async move {
            if request.uri().path().starts_with(path) {
                return Ok(refusal.into_http());
            }
            channel.oneshot(request.map(Body::new)).await
        }
    });
    tokio::spawn(async move {
        loop {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service.clone()));
        }
    });
    endpoint
}

fn root_only() -> Status {
    Status::permission_denied("etcdserver: permission denied")
}

#[tokio::test]
async fn an_etcd_that_answers_status_to_root_only_is_reached() {
    let etcd = Etcd::start();
    let endpoint = refusing(&etcd, "/etcdserverpb.Maintenance/", root_only()).await;
    assert_eq!(EtcdConnection::lazy(options(vec![endpoint])).unwrap().reach(&cluster()).await, Ok(()));
}

#[tokio::test]
async fn a_refused_compaction_says_what_to_set_and_is_not_repeated_at_once() {
    let etcd = Etcd::start();
    let endpoint = refusing(&etcd, "/etcdserverpb.KV/Compact", root_only()).await;
    let options = EtcdOptions { compaction_retention_revisions: 1, ..options(vec![endpoint]) };
    let store = lead_options(&etcd, &cluster(), options).await.store;
    let (write, state) = draft(&store.load(&cluster(), count(4)).await.unwrap(), 1, &[register(1)]);
    store.commit(&write).await.unwrap();
    let refused = store.compact(state.revision).await.unwrap_err().to_string();
    for part in ["only root", "--auto-compaction-retention", "store.compaction_retention_revisions = 0"] {
        assert!(refused.contains(part), "{refused}");
    }
    assert_eq!(store.compact(state.revision).await, Ok(()));
}

#[tokio::test]
async fn a_learner_is_passed_over_for_the_next_endpoint() {
    let etcd = Etcd::start();
    let learner = refusing(&etcd, "/", Status::failed_precondition("etcdserver: rpc not supported for learner")).await;
    let connection = EtcdConnection::lazy(options(vec![learner, etcd.endpoint()])).unwrap();
    assert_eq!(connection.reach(&cluster()).await, Ok(()));
}
