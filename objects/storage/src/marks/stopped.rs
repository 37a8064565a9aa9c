//! Reports an alarm that is stopped because of its crashes, and carries out an operator's retry.

use super::Marks;
use super::rules::History;
use futures::FutureExt;
use leasehold_actors::extension::{LeaseExt, OpenProblem};
use leasehold_model::problem::{ObjectName, Problem};
use std::sync::Arc;

impl Marks {
    /// Names `key` in the log, the metrics and `status`, until it is retried or dropped, or its shard has left.
    pub(super) async fn await_retry(self, key: Arc<str>) {
        let object = ObjectName { kind: self.kind.to_string(), key: key.to_string() };
        let work = self.work.as_str();
        let kind = &*self.kind;
        let retry = object.retry_command();
        tracing::error!(work, kind, key = &*key, %retry, "a callback keeps ending its process, and is stopped");
        let advice = "its callback keeps ending processes, also when it runs as the only suspect. Fix the cause";
        let problem = self.lease().report(Problem::new(&format!("{work} stopped"), Some(object), advice, true));
        let stopped = self.storage.metrics.alarms_stopped.get_or_create(&[("kind", self.kind.clone())]).clone();
        stopped.inc();

        let mut history = self.history.subscribe();
        let is_retried = tokio::select! {
            () = history.wait_for(|history| history.marks(&key) == 0).map(drop) => false,
            () = problem.retried() => self.insist(History::entry_to_retry(&key)).await,
            _ = self.lease().over() => false,
        };
        stopped.dec();

        if is_retried {
            tracing::info!(work, kind, key = &*key, "an operator has retried a stopped callback");
            self.history.send_modify(|history| history.retried(&key));
            self.storage.look_for_work(self.lease().shard());
        }
    }
}
