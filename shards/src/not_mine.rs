//! Why a call is not served here, and the HTTP response that says so.
//!
//! The caller needs to know whether to go elsewhere or to wait. [`NotMine`] works that out from the shards that this
//! process holds, and from its copy of the routing table.

use crate::member::Member;
use http::{HeaderValue, Response, StatusCode, header};
use leasehold_model::error::Refusal;
use leasehold_model::fence::Closed;
use leasehold_model::membership::Routing;
use leasehold_model::message::Route;
use leasehold_model::{ShardCount, ShardId};
use leasehold_rpc::middleware::{NONE, SHARD};
use leasehold_rpc::problem;
use leasehold_rpc::status::{details, http_status, retry_after_secs};
use serde_json::json;
use std::fmt;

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
    /// The owner of `shard` in the routing table. `None` while the shard is moving or has no owner.
    pub(crate) fn of(routing: &Routing, shard: ShardId) -> Option<Self> {
        let (owner, epoch) = routing.table.owner(shard)?;
        Some(Self {
            id: owner.executor.to_string(),
            name: owner.name.to_string(),
            address: owner.address.to_string(),
            epoch: epoch.get(),
            tunnelled: routing.members.tunnels.get(&owner.executor).is_some(),
        })
    }
}

/// A shard is not served here now. Its response promises that nothing was done, so callers repeat the call. If the
/// request has already entered a shard, the [`ShardLayer`](crate::ShardLayer) answers with a 500 instead.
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
    /// `None` if the refusal is about no particular shard, as when `new_key` finds none that is served here.
    shard: Option<ShardId>,
    owner: Option<Owner>,
    refusal: Box<Refusal>,
}

impl NotMine {
    /// Finds out why `shard` has admitted no call.
    #[cold]
    pub(crate) fn new(member: &Member, shard: ShardId, count: ShardCount) -> Self {
        let refused = |refusal| Self { shard: Some(shard), owner: None, refusal: Box::new(refusal) };
        let moving = |why: &str| refused(Refusal::HandoffInProgress { shard, why: why.to_owned() });
        let not_ready = || refused(Refusal::ShardingNotReady { executor: member.identity.name.to_string() });

        if let Err(invalid) = count.shard(shard.0) {
            return refused(Refusal::InvalidField(invalid));
        }
        let Err(closed) = member.fence.admit(member.clock.now(), shard) else { return moving("it is loading here") };
        let Some(routing) = member.routing() else { return not_ready() };
        let table = &routing.table;
        let me = &member.identity;

        // Never redirect to this process, even if the table still names its predecessor at the same address. Tunnelled
        // executors share their gateway's address, so they are compared by name.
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
            _ if routing.parked.contains(&shard) => refused(Refusal::ShardParked { shard }),
            (Some(Route::Unassigned), _) => {
                refused(Refusal::ShardUnassigned { shard, why: format!("`shard-manager explain {shard}` says why") })
            }
            (_, Closed::NotReady) => not_ready(),
            (_, Closed::NotHeld) => moving("its next owner has not taken over yet"),
        }
    }

    /// The refusal of `Shards::new_key` when this process serves no shard.
    pub(crate) fn no_shard(member: &Member) -> Self {
        let refusal = Refusal::ShardingNotReady { executor: member.identity.name.to_string() };
        Self { shard: None, owner: None, refusal: Box::new(refusal) }
    }

    /// The shard that was asked for. If the error came from [`new_key`](crate::Shards::new_key), there is no such
    /// shard, and this returns `u32::MAX`.
    #[must_use]
    pub const fn shard(&self) -> u32 {
        if let Some(shard) = self.shard { shard.0 } else { u32::MAX }
    }

    /// The process to redirect to. `None` means: wait and retry.
    #[must_use]
    pub const fn owner(&self) -> Option<&Owner> {
        self.owner.as_ref()
    }

    /// Whether the shard is parked: nobody serves it until an operator unparks it, so waiting does not help.
    #[must_use]
    pub fn is_parked(&self) -> bool {
        matches!(*self.refusal, Refusal::ShardParked { .. })
    }

    /// The revision of the routing table that names the [`owner`](Self::owner).
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        if let Refusal::WrongOwner { revision, .. } = *self.refusal { Some(revision.0) } else { None }
    }

    /// The machine-readable reason, as listed in `docs/reference/errors.md`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.refusal.reason()
    }

    /// The HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(http_status(&self.refusal)).expect("every refusal has a valid status")
    }
}

impl fmt::Display for NotMine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Some(Owner { name, address, epoch, tunnelled, .. }) => {
                let how = if *tunnelled { " with the header Leasehold-Key" } else { "" };
                write!(f, "shard {} is owned by {name} at epoch {epoch}; send the call to {address}{how}", self.shard())
            }
            None if self.shard.is_none() => f.write_str("this process serves no shard for a new key; retry"),
            None => self.refusal.fmt(f),
        }
    }
}

impl std::error::Error for NotMine {}

impl<B: From<String>> From<NotMine> for Response<B> {
    fn from(not_mine: NotMine) -> Self {
        let mut fields = json!(details(&not_mine.refusal));
        if let Some(wait) = not_mine.refusal.retry_after() {
            fields["retry_after_ms"] = json!(wait.as_millis());
        }
        let mut response = problem::response(not_mine.status(), not_mine.reason(), &not_mine.to_string(), fields);

        let headers = response.headers_mut();
        headers.insert(SHARD, not_mine.shard.map_or(HeaderValue::from_static(NONE), |shard| shard.0.into()));
        if let Some(Owner { name, address, epoch, .. }) = not_mine.owner {
            let owner = format!("{name} {address}").try_into().expect("names and addresses are printable ASCII");
            headers.insert("leasehold-owner", owner);
            headers.insert("leasehold-epoch", epoch.into());
        }
        if let Some(seconds) = retry_after_secs(&(*not_mine.refusal).into()) {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        response.map(B::from)
    }
}

#[cfg(feature = "axum")]
impl axum_core::response::IntoResponse for NotMine {
    fn into_response(self) -> axum_core::response::Response {
        self.into()
    }
}
