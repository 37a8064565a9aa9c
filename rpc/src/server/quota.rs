//! The manager's handlers for `QuotaService`.

use super::access::Requester;
use super::admission::Bound;
use super::run::answered;
use crate::manager::Manager;
use crate::status::{invalid, refused};
use crate::wire::quota_service_server::QuotaService;
use crate::{decode, encode, wire};
use leasehold_model::quota::{QuotaChange, ReservationAction, ResourceName};
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub(super) struct Handlers {
    pub api: Arc<dyn Manager>,
    pub calls: Arc<Bound>,
    /// The bound for opening reservations, which may wait long. They must not keep out other calls, above all those
    /// that would free the quota.
    pub openings: Arc<Bound>,
}

#[tonic::async_trait]
impl QuotaService for Handlers {
    async fn get_quotas(
        &self,
        request: Request<wire::GetQuotasRequest>,
    ) -> Result<Response<wire::GetQuotasResponse>, Status> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let name = request.into_inner().resource.map(ResourceName::new).transpose().map_err(invalid)?;
        answered(self.api.quotas(name).await, encode::quota::statuses)
    }

    async fn change_quota(
        &self,
        request: Request<wire::ChangeQuotaRequest>,
    ) -> Result<Response<wire::ChangeQuotaResponse>, Status> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let requester = Requester::of(&request);
        let change = decode::quota::change(request.into_inner()).map_err(invalid)?;
        let action = match change {
            QuotaChange::Set(..) => "quota-set",
            QuotaChange::Remove(_) => "quota-remove",
            QuotaChange::Credit(..) => "quota-credit",
            QuotaChange::Free(..) => "quota-free",
        };
        let outcome = requester.audit(action, change.to_string(), self.api.change_quota(change)).await;
        answered(outcome, |()| wire::ChangeQuotaResponse {})
    }

    async fn reserve(&self, request: Request<wire::ReserveRequest>) -> Result<Response<wire::ReserveResponse>, Status> {
        let request = decode::quota::reservation_request(request.into_inner()).map_err(invalid)?;
        let bound = if matches!(request.action, ReservationAction::Open { .. }) { &self.openings } else { &self.calls };
        let _slot = bound.take().map_err(|refusal| refused(&refusal))?;
        answered(self.api.reserve(request).await, encode::quota::reservation_state)
    }
}
