//! Routing updates: from two states, over the wire, to a whole table.

use super::samples;
use crate::channel::Dialer;
use crate::client::ManagerClient;
use crate::manager::Manager;
use crate::routing::{SharedUpdate, Updates, tables};
use crate::server::ManagerServer;
use crate::wire::manager_service_client::ManagerServiceClient;
use crate::{decode, encode, wire};
use futures::FutureExt;
use futures::stream::{self};
use futures::{StreamExt, TryStreamExt};
use leasehold_model::command::{Command, Draft};
use leasehold_model::error::CallError;
use leasehold_model::leader::routing_table;
use leasehold_model::membership::{Change, Gateway, GatewayId, Notice, Routing, TunnelNumber};
use leasehold_model::message::*;
use leasehold_model::routing::{Difference, Pace, ShardRoute, Update};
use leasehold_model::state::{ClusterState, Executor};
use leasehold_model::*;
use prost::Message;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

const GRACE: Duration = Duration::from_secs(60);
const HASH: LeaseKeyHash = LeaseKeyHash([7; 32]);

pub(super) fn whole(table: RoutingTable) -> Update {
    Update::Table(Arc::new(table).into())
}

/// Follows [`samples::table`].
pub(super) fn difference() -> Difference {
    let (base, newcomer) = (samples::table().revision, ExecutorId::from_u128(1));
    let owned = ShardRoute::Owned(newcomer, ShardEpoch::owned(9).unwrap());
    Difference {
        parked: Some(Arc::new([ShardId(1)].into())),
        base,
        revision: base.next(),
        owners: [(newcomer, Some(Owner { executor: newcomer, ..samples::owner() })), (ExecutorId::from_u128(2), None)]
            .into(),
        routes: [(ShardId(0), owned), (ShardId(1), ShardRoute::Releasing(samples::executor()))].into(),
        gateways: [(GatewayId::from_u128(3), Some(gateway(3))), (GatewayId::from_u128(4), None)].into(),
        tunnels: [(ExecutorId::from_u128(2), None)].into(),
        reconnect_grace: GRACE,
        sent_at_ms: 1000,
    }
}

fn gateway(number: u128) -> Gateway {
    let (address, liveness) = (Address::new(format!("gateway-{number}:1")).unwrap(), Ttl::from_ms(9).unwrap());
    Gateway { address, membership: Revision(1), key_hash: HASH, peer_hash: HASH, liveness, leaving: false }
}

fn executor(number: u128) -> Executor {
    Executor {
        name: ExecutorName::new(format!("e{number}")).unwrap(),
        address: Address::new(format!("e{number}:1")).unwrap(),
        zone: None,
        weight: Weight::default(),
        lease_length: Ttl::from_ms(60_000).unwrap(),
        key_hash: HASH,
        draining: false,
        superseded: false,
        registered_at_ms: 0,
    }
}

/// A command for one of a few executors and gateways. The state may refuse it.
fn command(state: &ClusterState, random: &mut StdRng) -> Command {
    let (number, gate) = (random.random_range(1..=6), random.random_range(1..=2));
    let (id, gateway_id) = (ExecutorId::from_u128(number), GatewayId::from_u128(gate));
    let from = (gateway_id, state.members().gateways.get(&gateway_id).map_or(Revision(1), |it| it.membership));
    match random.random_range(0..16) {
        0..=2 => Command::Register { id, executor: executor(number), replaces: None },
        3 => Command::Deregister(id),
        4..=6 => Command::Plan(plan::plan(state, &plan::Limits::none())),
        7 | 8 => {
            let shards = state.shards().map(|(shard, _)| shard).collect();
            Command::ConfirmRelease { executor: id, applied: state.revision, shards }
        }
        9 => Command::SetDraining(executor(number).name, random.random()),
        10 => Command::Members(Change::Join(gateway_id, gateway(gate))),
        11 => Command::Members(Change::AwaitTunnel { executor: id, key_hash: HASH, secret_hash: HASH }),
        12 | 13 => {
            let number = TunnelNumber(state.revision.0 + 1);
            let notices = vec![Notice { executor: id, number, secret: HASH, ended: random.random_bool(0.3) }];
            Command::Members(Change::Beat { from, leaving: false, liveness: gateway(gate).liveness, notices, at_ms: 1 })
        }
        14 => Command::Members(Change::Remove(from, 1)),
        _ => Command::Members(Change::Purge(2)),
    }
}

fn routing(state: &ClusterState) -> Routing {
    let (table, members) = (Arc::new(routing_table(state, samples::manager())), Arc::new(state.members().clone()));
    Routing {
        table,
        members,
        parked: state.parked().into(),
        reconnect_grace: GRACE,
        sent_at_ms: state.revision.0.cast_signed(),
    }
}

fn over_the_wire(update: &Update) -> Update {
    let bytes = encode::routing::update(update, true).encode_to_vec();
    decode::routing::update(wire::WatchRoutingTableResponse::decode(&*bytes).unwrap()).unwrap()
}

fn updates(updates: impl IntoIterator<Item = Update>) -> Updates {
    stream::iter(Vec::from_iter(updates)).map(|update| Ok(update.into())).boxed()
}

#[tokio::test]
async fn applying_differences_gives_the_table_of_the_later_state() {
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut state = ClusterState::empty(samples::table().cluster, ShardCount::new(24).unwrap());
        let (mut sent, mut watched) = (state.clone(), routing(&state));
        let mut all = vec![Update::Table(watched.clone())];
        for _ in 0..300 {
            let mut draft = Draft::on(&state);
            let _refused = draft.apply(&command(&state, &mut random));
            state = draft.finish().0;
            // A difference may cover several commits.
            if state.revision == sent.revision || random.random_bool(0.3) {
                continue;
            }
            let update = Update::Difference(Difference::between(&sent, &state, GRACE, routing(&state).sent_at_ms));
            let Update::Difference(received) = over_the_wire(&update) else { panic!("seed {seed}: a table") };
            watched = received.apply(&watched).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(watched, routing(&state), "seed {seed}");
            all.push(update);
            sent = state.clone();
        }
        let at_once: Vec<_> = tables(updates(all)).collect().await;
        assert_eq!(at_once, [Ok(watched)], "seed {seed}: differences that arrive together");
    }
}

#[test]
fn a_malformed_difference_is_refused_by_field() {
    let field = |spoil: fn(&mut wire::RoutingDifference)| {
        let mut sent = encode::routing::difference(&difference(), true);
        spoil(&mut sent);
        decode::routing::difference(sent).unwrap_err().field
    };
    assert_eq!(field(|it| it.revision = it.base_revision), "revision");
    assert_eq!(field(|it| it.base_revision = u64::MAX), "base_revision");
    assert_eq!(field(|it| it.routes[1] = u32::MAX), "routes[1].owner");
    assert_eq!(field(|it| it.holders.clear()), "routes[0].owner");
    assert_eq!(field(|it| it.epochs[0] = 0), "routes[0].epoch");
    assert_eq!(field(|it| it.shards[1] = 65_536), "routes[1].shard");
    assert_eq!(field(|it| it.routes.clear()), "routes");
    assert_eq!(field(|it| it.epochs.push(1)), "epochs");
    assert_eq!(field(|it| it.removed_gateways[0].clear()), "removed_gateways[0].gateway_id");

    let message = |table: &'static [u8], difference: &'static [u8]| {
        let message = wire::WatchRoutingTableResponse {
            table: table.into(),
            difference: difference.into(),
            failures: Vec::new(),
        };
        decode::routing::update(message).unwrap_err().field
    };
    assert_eq!([message(b"", b""), message(b"\xff", b"")], ["table"; 2]);
    assert_eq!([message(b"", b"\xff"), message(b"\x10\x01", b"\x10\x01")], ["difference"; 2]);
}

#[tokio::test]
async fn a_difference_that_does_not_fit_the_table_ends_the_watch_with_an_error() {
    let error = async |first: &[Update], spoil: fn(&mut Difference)| {
        let mut unfit = difference();
        spoil(&mut unfit);
        // The watch would stay open.
        let sent = updates(first.iter().cloned().chain([Update::Difference(unfit)])).chain(stream::pending());
        let heard: Vec<_> = tables(sent.boxed()).collect().await;
        heard.last().unwrap().clone().unwrap_err().to_string()
    };
    let table = [whole(samples::table())];
    assert!(error(&[], |_| {}).await.contains("a table before"));
    assert!(error(&table, |it| it.base = Revision(1)).await.contains("base_revision"));
    let repeated = [table[0].clone(), Update::Difference(difference())];
    assert!(error(&repeated, |_| {}).await.contains("base_revision"));
    assert!(error(&table, |it| it.routes.extend([(ShardId(9999), ShardRoute::Unassigned)])).await.contains("9999"));
    assert!(error(&table, |it| it.owners.clear()).await.contains("among the owners"));
}

#[tokio::test]
async fn a_table_that_arrives_together_with_an_error_is_not_lost() {
    let error = CallError::Unknown("cut".to_owned());
    let sent = updates([whole(samples::table())]).chain(stream::iter([Err(error.clone())]));
    let heard: Vec<_> = tables(sent.boxed()).collect().await;
    assert_eq!(heard, [Ok(Arc::new(samples::table()).into()), Err(error)]);
}

#[test]
fn watchers_share_the_bytes_of_an_update_and_get_members_only_on_request() {
    let update = SharedUpdate::from(Update::Difference(difference()));
    let other_watcher = update.clone();
    assert_eq!(update.encoded(true).difference.as_ptr(), other_watcher.encoded(true).difference.as_ptr());
    let Ok(Update::Difference(plain)) = decode::routing::update(update.encoded(false)) else { panic!() };
    assert!(plain.gateways.is_empty() && plain.tunnels.is_empty() && plain.routes == difference().routes);
}

/// A manager whose table changes once. Without `differences` it sends whole tables whatever is asked, as an older one does.
struct OneChange {
    differences: bool,
}

fn before_and_after() -> [Routing; 2] {
    let before = Routing::from(Arc::new(samples::table()));
    let after = difference().apply(&before).unwrap();
    [before, after]
}

#[async_trait::async_trait]
impl Manager for OneChange {
    async fn watch_routing(&self, _: Pace) -> Result<Updates, CallError> {
        let [before, after] = before_and_after().map(Update::Table);
        let both = updates([before, if self.differences { Update::Difference(difference()) } else { after }]);
        // Updates that are ready together would be sent as one table.
        Ok(both.then(|update| tokio::task::yield_now().map(|()| update)).boxed())
    }
}

async fn serve(manager: OneChange) -> crate::channel::Channel {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(listener.local_addr().unwrap().to_string()).unwrap();
    tokio::spawn(ManagerServer::new(Arc::new(manager)).serve(listener, std::future::pending()));
    Dialer::tcp().dial(&address)
}

#[tokio::test]
async fn a_client_gets_the_same_table_whether_or_not_the_manager_sends_differences() {
    for differences in [true, false] {
        let client = ManagerClient::new(serve(OneChange { differences }).await);
        let heard: Vec<_> = tables(client.watch_routing(Pace::AtOnce).await.unwrap()).try_collect().await.unwrap();
        assert_eq!(heard.last(), before_and_after().last());
    }
}

#[tokio::test]
async fn only_a_client_that_asks_for_differences_gets_them() {
    let mut client = ManagerServiceClient::new(serve(OneChange { differences: true }).await.inner);
    for (differences, members) in [(false, false), (false, true), (true, false), (true, true)] {
        let request = wire::WatchRoutingTableRequest { differences, members, coalesce: false, failures: false };
        let messages = client.watch_routing_table(request).await.unwrap().into_inner();
        let whole: Vec<_> = messages.map_ok(|message| message.difference.is_empty()).try_collect().await.unwrap();
        assert_eq!(whole, [true, !differences]);
    }
}
