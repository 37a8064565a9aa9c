//! The released trait of the manager, called and implemented by a program outside.

use crate::support::*;
use futures::StreamExt;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::host_report::HostReport;
use leasehold_model::protocol::{Deregistration, Registration, Renewal};
use leasehold_model::quota::QuotaReport;
use leasehold_model::report::ClusterReport;
use leasehold_model::{CallError, ExecutorId, LeaseKeyHash, Refusal, error};
use leasehold_rpc::api::ManagerApi;
use leasehold_rpc::managers::Managers;
use std::sync::Arc;

/// A call of these passes both adapters on its way to `fake`.
fn through_both(fake: &Arc<Fake>) -> Managers {
    let fake = Arc::clone(fake);
    Managers::with(&[owner().address], move |_| Arc::clone(&fake) as Arc<dyn ManagerApi>)
}

#[tokio::test]
async fn the_optional_parts_of_a_call_pass_the_released_trait_whole() {
    let fake = Fake::open();
    let (managers, quotas) = (through_both(&fake), Some(QuotaReport { number: 3, ..QuotaReport::default() }));
    let report = HostReport { number: 2, unfit: Some("no disk".to_owned()), ..HostReport::default() };
    let whole = Registration {
        executor: ExecutorId::from_u128(1).into_follower(),
        kind: ExecutorKind::Follower,
        previous_life: Some(ExecutorId::from_u128(9)),
        tunnel_hash: Some(LeaseKeyHash([4; 32])),
        report: report.clone(),
        ..registration()
    };
    let (fixed, extras) = whole.clone().into();
    assert_eq!(managers.register_with(fixed, extras).await, Ok(grant().into()));
    assert_eq!(fake.last(), Some(Asked::Register(whole)));

    let whole = Renewal { report, quotas: quotas.clone(), ..renewal() };
    let (fixed, extras) = whole.clone().into();
    managers.renew_with(fixed, extras).await.unwrap();
    assert_eq!(fake.last(), Some(Asked::Renew(whole)));

    let Deregistration { executor, lease_key, .. } = deregistration();
    let fixed = leasehold_model::message::Deregistration { executor, lease_key };
    managers.deregister_with(fixed, quotas.clone()).await.unwrap();
    assert_eq!(fake.last(), Some(Asked::Deregister(Deregistration { quotas, ..deregistration() })));
}

#[tokio::test]
async fn tables_the_status_and_refusals_come_in_their_released_shapes() {
    let managers = through_both(&Fake::open());
    assert_eq!(managers.routing_table().await, Ok(table(42)));
    assert!(managers.watch_routing_table().await.unwrap().next().await.unwrap().is_ok());
    assert_eq!(managers.status().await.unwrap().totals, status().totals);
    assert_eq!(managers.report().await, Ok(ClusterReport::from(status())));
    let refusing = through_both(&Fake::failing(error::Refusal::Superseded));
    assert_eq!(refusing.status().await, Err(CallError::Refused(Refusal::Superseded)));
}
