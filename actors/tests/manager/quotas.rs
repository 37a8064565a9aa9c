//! The leader's hints and quota gauges.

use crate::world::{Scripted, World, local};
use leasehold_model::quota::{Demand, Options, QuotaChange, QuotaReport, ResourceName, Usage};
use leasehold_rpc::manager::Manager;
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn a_stored_allotment_is_hinted_at_and_shown_in_the_gauges_while_the_leadership_lasts() {
    local(async {
        let (world, executor, jobs) = (World::new(1).await, Scripted::new(1), ResourceName::new("jobs").unwrap());
        let definition = Options { concurrency: Some(3), ..Options::default() }.definition().unwrap();
        world.manager.change_quota(QuotaChange::Set(jobs.clone(), definition)).await.unwrap();
        world.join(&[&executor]).await;
        let pushes = executor.received().len();
        let usage =
            Usage { demand: Demand { total: 2, first: 1, smallest: 1, ..Demand::default() }, ..Usage::default() };
        let mut renewal = executor.renewal();
        renewal.quotas = Some(QuotaReport { usage: [(jobs, usage)].into(), ..QuotaReport::default() });
        world.manager.renew(renewal).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(executor.received().len(), pushes + 1);
        assert_eq!(world.counter(r#"leasehold_quota_units{resource="jobs",state="held"}"#), 2);
        world.manager.stop().await;
        assert!(!world.metrics().contains("resource=\"jobs\""));
    })
    .await;
}
