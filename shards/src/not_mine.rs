//! Why a call is not served here, and the HTTP response that says so.

use crate::member::Member;
use http::{Response, StatusCode, header};
use leasehold_model::error::Refusal;
use leasehold_model::fence::Closed;
use leasehold_model::membership::Routing;
use leasehold_model::message::Route;
use leasehold_model::{ShardCount, ShardId};
use leasehold_rpc::status::{details, http_status, retry_after_secs};
use serde_json::json;
use std::fmt;

/// The start of a problem's `type`. It is an identifier, not a link.
const PROBLEM_TYPE: &str = "https://github.com/leasehold/leasehold/blob/main/docs/errors.md#";

/// The process that owns a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Owner {
    /// The id of its registration, a UUID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The `host:port` that it gave for callers.
    pub address: String,
    /// The epoch under which it owns the shard.
    pub epoch: u64,
    /// Whether `address` is that of its gateway. Then a request needs the header `Leasehold-Key`.
    pub tunnelled: bool,
}

impl Owner {
    pub(crate) fn of(routing: &Routing, shard: ShardId) -> Option<Self> {
        let (owner, epoch) = routing.table.owner(shard)?;
        let tunnelled = routing.members.tunnels.get(&owner.executor).is_some();
        let (id, name, address) = (owner.executor.to_string(), owner.name.to_string(), owner.address.to_string());
        Some(Self { id, name, address, epoch: epoch.get(), tunnelled })
    }
}

/// A shard is not served here now. Nothing was done, so the call is safe to repeat.
///
/// Return it from an axum handler, or convert it into an [`http::Response`]. The body is `application/problem+json`.
///
/// | Status | [`reason`](Self::reason) | The caller should |
/// | --- | --- | --- |
/// | 421 | `WRONG_OWNER` | go to the owner in `Leasehold-Owner: NAME HOST:PORT` |
/// | 503 | `HANDOFF_IN_PROGRESS`, `SHARD_UNASSIGNED`, `SHARDING_NOT_READY` | wait and retry |
/// | 400 | `INVALID_FIELD` | pass [`enter_shard`](crate::Shards::enter_shard) a shard that exists |
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotMine {
    shard: ShardId,
    owner: Option<Owner>,
    refusal: Box<Refusal>,
}

impl NotMine {
    #[cold]
    pub(crate) fn new(member: &Member, shard: ShardId, count: ShardCount) -> Self {
        let refused = |refusal| Self { shard, owner: None, refusal: Box::new(refusal) };
        let moving = |why: &str| refused(Refusal::HandoffInProgress { shard, why: why.to_owned() });
        let not_ready = || refused(Refusal::ShardingNotReady { executor: member.identity.name.to_string() });
        if let Err(invalid) = count.shard(shard.0) {
            return refused(Refusal::InvalidField(invalid));
        }
        let Err(closed) = member.fence.admit(member.clock.now(), shard) else { return moving("it is loading here") };
        let Some(routing) = member.routing() else { return not_ready() };
        let (table, me) = (&routing.table, &member.identity);
        // Never redirect to this process, even if the table names an earlier one in its place. Tunnels share addresses.
        let is_me =
            |it: &Owner| if it.tunnelled { it.name == me.name.as_str() } else { it.address == me.address.as_str() };
        if let Some(found) = Owner::of(&routing, shard).filter(|owner| !is_me(owner)) {
            let owner = table.owner(shard).map(|(owner, _)| owner.clone());
            return Self {
                owner: Some(found),
                ..refused(Refusal::WrongOwner { shard, owner, revision: table.revision })
            };
        }
        match (table.routes.get(shard.index()), closed) {
            (Some(Route::Unassigned), _) => {
                refused(Refusal::ShardUnassigned { shard, why: format!("`shard-manager explain {shard}` says why") })
            }
            (_, Closed::NotReady) => not_ready(),
            (_, Closed::NotHeld) => moving("its next owner has not taken over yet"),
        }
    }

    /// The shard that was asked for.
    #[must_use]
    pub const fn shard(&self) -> u32 {
        self.shard.0
    }

    /// The process to redirect to. `None` means: wait and retry.
    #[must_use]
    pub const fn owner(&self) -> Option<&Owner> {
        self.owner.as_ref()
    }

    /// The revision of the routing table that names the [`owner`](Self::owner).
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        if let Refusal::WrongOwner { revision, .. } = *self.refusal { Some(revision.0) } else { None }
    }

    /// The machine-readable reason, as listed in `docs/errors.md`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.refusal.reason()
    }

    /// The HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(http_status(&self.refusal)).expect("every refusal has a valid status")
    }

    fn problem(&self) -> serde_json::Value {
        let reason = self.reason().to_lowercase();
        let mut body = json!(details(&self.refusal));
        body["type"] = json!(format!("{PROBLEM_TYPE}{reason}"));
        body["title"] = json!(reason.replace('_', " "));
        body["status"] = json!(self.status().as_u16());
        body["detail"] = json!(self.to_string());
        body["reason"] = json!(self.reason());
        if let Some(wait) = self.refusal.retry_after() {
            body["retry_after_ms"] = json!(wait.as_millis());
        }
        body
    }
}

impl fmt::Display for NotMine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Some(Owner { name, address, epoch, tunnelled, .. }) => {
                let how = if *tunnelled { " with the header Leasehold-Key" } else { "" };
                write!(f, "shard {} is owned by {name} at epoch {epoch}; send the call to {address}{how}", self.shard)
            }
            None => self.refusal.fmt(f),
        }
    }
}

impl std::error::Error for NotMine {}

impl<B: From<String>> From<NotMine> for Response<B> {
    fn from(not_mine: NotMine) -> Self {
        let body = format!("{}\n", not_mine.problem());
        let mut response = Response::builder()
            .status(not_mine.status())
            .header(header::CONTENT_TYPE, "application/problem+json")
            .header("leasehold-shard", not_mine.shard());
        if let Some(Owner { name, address, epoch, .. }) = not_mine.owner {
            response = response.header("leasehold-owner", format!("{name} {address}")).header("leasehold-epoch", epoch);
        }
        if let Some(seconds) = retry_after_secs(&(*not_mine.refusal).into()) {
            response = response.header(header::RETRY_AFTER, seconds);
        }
        response.body(body.into()).expect("names and addresses are printable ASCII")
    }
}

#[cfg(feature = "axum")]
impl axum_core::response::IntoResponse for NotMine {
    fn into_response(self) -> axum_core::response::Response {
        self.into()
    }
}
