//! Carries requests between the executors. It loses some, and brings others after their sender has given up.

use crate::lock;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_objects_calls::{Calls, Posted, TestNetwork};
use leasehold_objects_storage::AnyShards;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const LATENCY: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, Copy)]
pub enum Mishap {
    NotSent,
    AnswerLost,
    /// It arrives at [`Network::land_late_requests`], and so may follow its own repeat.
    Late,
}

pub struct Network {
    /// Only for the shard of a key.
    shards: AnyShards,
    pub owners: Mutex<BTreeMap<u32, Arc<Calls>>>,
    /// For the next requests.
    pub mishaps: Mutex<VecDeque<Mishap>>,
    late: Mutex<Vec<BoxFuture<'static, Posted>>>,
}

impl Network {
    pub fn new(shards: AnyShards) -> Self {
        Self { shards, owners: Mutex::default(), mishaps: Mutex::default(), late: Mutex::default() }
    }

    pub fn land_late_requests(&self) -> impl Future<Output = ()> + use<> {
        futures::future::join_all(Vec::from_iter(lock(&self.late).drain(..).map(tokio::spawn))).map(drop)
    }
}

impl TestNetwork for Network {
    fn post(&self, key: &str, proof: String, body: Bytes) -> BoxFuture<'static, Posted> {
        let Some(owner) = lock(&self.owners).get(&self.shards.shard_of(key)).cloned() else {
            return async { Posted::NotSent }.boxed();
        };
        let exchange = async move {
            tokio::time::sleep(LATENCY).await;
            let (status, answer) = owner.serve(&proof, &body).await;
            Posted::Answered(status, answer)
        };
        match lock(&self.mishaps).pop_front() {
            None => exchange.boxed(),
            Some(Mishap::NotSent) => async { Posted::NotSent }.boxed(),
            Some(Mishap::AnswerLost) => {
                tokio::spawn(exchange);
                async { Posted::Unanswered }.boxed()
            }
            Some(Mishap::Late) => {
                lock(&self.late).push(exchange.boxed());
                async { Posted::Unanswered }.boxed()
            }
        }
    }
}
