//! An auction as a live object. Nobody sees a bid before it is stored, and a timer ends the auction.
//!
//! Run it with `shard-manager dev --key 'path:/lots/{key}' -- auction`, or with `up`. Then open
//! `http://127.0.0.1:7491/lots/vase?user=ann` in two tabs. It believes the name in the URL. A real auction takes the user
//! from its login.

use axum::extract::{Path, Query, State, WebSocketUpgrade};
use axum::response::{Html, Response};
use axum::{Router, routing::get};
use leasehold_objects::{
    Client, Connection, Effects, Error, Instance, Live, Loading, MethodResult, Payload, Service, ServiceError, Timer,
    live, object,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// A lot is sold when nobody has bid for this long.
const GOING_ONCE: Duration = Duration::from_secs(20);
const MAX_NAME_CHARS: usize = 32;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lot {
    price: u32,
    bidder: Option<String>,
    is_sold: bool,
}

#[object(live = Saleroom)]
impl Lot {
    #[method]
    fn sell(&mut self) {
        self.is_sold = true;
    }
}

/// The lot with the bids that are not stored yet.
struct Saleroom(Lot);

#[live(max_message_bytes = 100)]
impl Live for Saleroom {
    type Object = Lot;
    type Peer = String;

    async fn load(lot: &Lot, _: &mut Effects<Lot>, _: &mut Loading) -> MethodResult<Self> {
        Ok(Self(lot.clone()))
    }

    fn save(&mut self, lot: &mut Lot, turn: &mut Effects<Lot>) -> MethodResult {
        if self.0.price > lot.price {
            *lot = self.0.clone();
            turn.timer(Timer::after(GOING_ONCE).name("sale")).to_self().sell()?;
        }
        Ok(())
    }

    /// The timer has sold the lot.
    async fn reload(room: &Instance<Self>, lot: &Lot, _: &mut Effects<Lot>) -> MethodResult {
        // A bid that was not stored by then is too late. Ending the instance drops the messages that announce it.
        if room.model().0.price > lot.price {
            return Err(Error::VersionConflict("the lot was sold before a bid was stored".to_owned()).into());
        }

        room.model().0 = lot.clone();
        show(room)
    }

    async fn connect(room: &Instance<Self>, _: &Connection<String>) -> MethodResult {
        show(room)
    }

    async fn disconnect(room: &Instance<Self>, _: &Connection<String>) -> MethodResult {
        show(room)
    }

    async fn message(room: &Instance<Self>, bidder: &Connection<String>, payload: Payload) -> MethodResult {
        let price: u32 = payload.parse()?;
        let lot = room.model().0.clone();
        if lot.is_sold || price <= lot.price {
            bidder.send(Payload::json(&json!({ "refused": price }))?);
            return Ok(());
        }

        room.model().0 = Lot { price, bidder: Some(bidder.peer().clone()), is_sold: false };
        room.changed();
        show(room)
    }
}

/// Sends the lot, and who is there, to everybody.
fn show(room: &Instance<Saleroom>) -> MethodResult {
    let present = BTreeSet::from_iter(room.connections().iter().map(|it| it.peer().clone()));
    let view = json!({ "lot": room.model().0, "present": present });
    room.broadcast(Payload::json(&view)?);
    Ok(())
}

#[derive(Deserialize)]
struct Login {
    user: String,
}

async fn socket(
    State(client): State<Client>,
    Path(key): Path<String>,
    Query(login): Query<Login>,
    upgrade: WebSocketUpgrade,
) -> Response {
    let user = login.user.chars().take(MAX_NAME_CHARS).collect();
    client.live::<Saleroom>(&key).upgrade(upgrade, user)
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let routes = Router::new()
        .route("/lots/{key}", get(Html(include_str!("auction.html"))))
        .route("/lots/{key}/socket", get(socket));
    Service::new("auction").object::<Lot>().serve(|client| routes.with_state(client)).await
}
