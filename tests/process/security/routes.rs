//! T6: every route of every process, against the table in `docs/deploy/security.md`.

use super::client::{ADMITTED, Client, DISCONNECTED};
use super::credentials::{self, ADMIN, CALLER, MEMBER, log_lines, manager_command, member_with, read, write};
use crate::processes::{Place, Process, wait_for};
use crate::replicas::{LONG, REDIRECT, Replicas};
use crate::wire::{bytes_field, number_field};
use leasehold::certificates::{Authority, valid_for};
use leasehold_rpc::tunnel::{MANAGER_PATH, TUNNEL_PATH};
use prost::Message;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

const LOG_ROUTES: &str = "--log=info,leasehold::http=debug";
const EXPIRED_TOKEN: &str = "a-token-that-was-valid-at-the-start";

/// Route to rule, as the documentation states them for a kind of process.
fn documented(kind: &str) -> BTreeMap<&'static str, &'static str> {
    let rows = include_str!("../../../docs/deploy/security.md").lines().filter(|line| line.starts_with("| `/"));
    let rows = rows.map(|row| row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect::<Vec<_>>());
    let rows = rows.filter(|row| row[2] == "all" || row[2].contains(kind));
    rows.flat_map(|row| row[1].split("`, `").zip(std::iter::repeat(row[3]))).collect()
}

async fn reflect(client: &Client, address: &str, request: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) }.encode_to_vec();
    let response = client.send(address, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &request).await;
    let frame = axum::body::to_bytes(response.unwrap().into_body(), 1 << 20).await.unwrap();
    ServerReflectionResponse::decode(&frame[5..]).unwrap().message_response.unwrap()
}

/// Route to address, from the process's HTTP router and its gRPC reflection.
async fn served(client: &Client, kind: &str, process: &mut Process) -> BTreeMap<String, String> {
    let started = if kind == "gateway" { "routing" } else { "serving" };
    let (grpc, http) = (process.logged(started, "grpc"), process.logged(started, "http"));
    let router = process.logged("HTTP routes", "routes");
    let paths = router.split("fallback_router").next().unwrap().split('"').filter(|text| text.starts_with('/'));
    let mut routes: BTreeMap<_, _> = paths.map(|path| (path.to_owned(), http.clone())).collect();
    let listed = reflect(client, &grpc, MessageRequest::ListServices(String::new())).await;
    let MessageResponse::ListServicesResponse(listed) = listed else { panic!("{listed:?}") };
    for name in listed.service.into_iter().map(|service| service.name) {
        let found = reflect(client, &grpc, MessageRequest::FileContainingSymbol(name.clone())).await;
        let MessageResponse::FileDescriptorResponse(found) = found else { panic!("{found:?}") };
        let file = prost_types::FileDescriptorProto::decode(&found.file_descriptor_proto[0][..]).unwrap();
        let service = file.service.iter().find(|service| name.ends_with(service.name())).unwrap();
        routes.extend(service.method.iter().map(|method| (format!("/{name}/{}", method.name()), grpc.clone())));
    }
    routes
}

/// Each kind of caller, and the verdict that it must get on a route with `rule`.
fn callers(place: &Place, rule: &str) -> Vec<(&'static str, Client, &'static str)> {
    let [join, admin, caller] = ["join", "admin", "caller"].map(|file| read(place, file));
    let with_right_tokens = |client: Client| client.with_tokens(&join, if rule == "admin" { &admin } else { &caller });
    let tls = |certificate| Client::tls(place.path(), certificate);
    let (anonymous, certified) = (tls(None), tls(Some("certs/node")));
    let only = |token: &str| certified.with_tokens(token, token);
    let no_certificate = if rule == "probe" { ADMITTED } else { "CLIENT_CERTIFICATE_REQUIRED" };
    let no_token = match rule {
        "probe" | "client" => ADMITTED,
        "reader" | "member" | "lease" => "BAD_JOIN_TOKEN",
        "admin" => "BAD_ADMIN_TOKEN",
        "caller" => "BAD_CALLER_TOKEN",
        _ => panic!("no rule is called {rule}"),
    };
    let admitted_by = |rules: &[&str]| if rules.contains(&rule) { ADMITTED } else { no_token };
    vec![
        ("nothing", anonymous.clone(), no_certificate),
        ("tokens without TLS", with_right_tokens(Client::default()), "TLS_REQUIRED"),
        ("tokens without a certificate", with_right_tokens(anonymous), no_certificate),
        ("a stranger's certificate", with_right_tokens(tls(Some("other/node"))), DISCONNECTED),
        ("an expired certificate", with_right_tokens(tls(Some("certs/expired"))), DISCONNECTED),
        ("a certificate alone", certified.clone(), no_token),
        ("a stranger's token", only("the-token-of-another-cluster"), no_token),
        ("an expired token", only(EXPIRED_TOKEN), no_token),
        ("a member's token", only(&join), admitted_by(&["reader", "member", "lease"])),
        ("an admin's token", only(&admin), admitted_by(&["reader", "admin"])),
        ("a caller's token", only(&caller), admitted_by(&["caller"])),
    ]
}

/// The usual credentials, an expired certificate and one of another authority.
fn make_credentials(place: &Place) {
    credentials::make(place);
    let until_yesterday = UNIX_EPOCH..SystemTime::now() - Duration::from_hours(24);
    Authority::open(&place.path().join("certs")).unwrap().issue("expired", &[], until_yesterday).unwrap();
    Authority::create(&place.path().join("other"), valid_for(1)).unwrap().issue("node", &[], valid_for(1)).unwrap();
}

#[tokio::test]
async fn every_route_has_a_documented_rule_and_admits_only_whom_it_names() {
    let replicas = Replicas::new();
    let place = &replicas.place;
    make_credentials(place);
    let tokens = ["join", "admin", "caller"].map(|file| (file, read(place, file)));
    tokens.iter().for_each(|(file, token)| write(place, file, &[token, EXPIRED_TOKEN]));

    // A manager has three ways to open its gRPC port: alone, while it leads, and as a standby.
    let flags = member_with(&[ADMIN, LOG_ROUTES]);
    let mut manager = place.manager_with(&flags);
    let address = manager.address();
    let mut leader = replicas.begin("127.0.0.1:0", &[&flags, LONG].concat());
    leader.logged("gRPC is open", "message");
    let mut processes = [
        ("manager", manager, 2),
        ("manager", leader, 2),
        ("manager", replicas.begin("127.0.0.1:0", &[&flags, REDIRECT].concat()), 2),
        ("executor", place.executor(&address, "executor-1", &member_with(&[LOG_ROUTES])), 1),
        ("gateway", credentials::gateway(place, &address, &member_with(&[CALLER, LOG_ROUTES])), 2),
    ];
    for (_, process, _) in &mut processes {
        process.logged("HTTP routes", "routes");
    }
    tokens.iter().for_each(|(file, token)| write(place, file, &[token]));

    let mut tried = BTreeSet::new();
    for (kind, process, files) in &mut processes {
        wait_for("the tokens to expire", || {
            (process.every("credentials reloaded", "keys").len() == *files).then_some(())
        });
        let (rules, mut callers_by_rule) = (documented(kind), BTreeMap::new());
        for (route, address) in served(&Client::tls(place.path(), Some("certs/node")), kind, process).await {
            let rule =
                rules.get(&*route).unwrap_or_else(|| panic!("docs/deploy/security.md has no rule for {kind} {route}"));
            println!("{kind:8} {rule:6} {route}");
            for (with, client, expected) in callers_by_rule.entry(rule).or_insert_with(|| callers(place, rule)) {
                assert_eq!(client.verdict(&address, &route, &[]).await, *expected, "{kind} {route} with {with}");
            }
            tried.insert((*kind, route));
        }
    }
    for (kind, ..) in processes {
        for route in documented(kind).into_keys() {
            assert!(tried.contains(&(kind, route.to_owned())), "no {kind} serves the documented {route}");
        }
    }
}

#[tokio::test]
async fn a_member_cannot_act_for_its_neighbour_on_any_lease_route() {
    let place = credentials::place();
    let mut manager = place.manager_with(&member_with(&["--set=lease.profile=wan"]));
    let address = manager.address();
    let mut executor = place.executor(&address, "executor-1", &MEMBER);
    let id = wait_for("the registration", || {
        let listed = manager_command(&place, "executors --json", &member_with(&["--manager", &address]));
        serde_json::from_slice::<Value>(&listed.stdout).ok()?[0]["id"].as_str()?.parse::<uuid::Uuid>().ok()
    });
    let neighbour = Client::tls(place.path(), Some("certs/node")).with_tokens(&read(&place, "join"), "none");
    let neighbours_key = [7; 32];
    let registration = [
        bytes_field(1, b"leasehold"),
        bytes_field(3, leasehold_model::routing::HASH_SCHEME.as_bytes()),
        bytes_field(4, &[7; 16]),
        bytes_field(5, b"neighbour"),
        bytes_field(6, crate::processes::free_address().as_bytes()),
        number_field(8, 1),
        bytes_field(9, &neighbours_key),
        bytes_field(31, &bytes_field(2, env!("CARGO_PKG_VERSION").as_bytes())),
    ];
    neighbour.send(&address, "/leasehold.v1.ManagerService/Register", &registration.concat()).await.unwrap();
    log_lines(&manager, "subject", "neighbour");
    // Each of these requests has the executor's id, then the proof, then `crashed`, a claim or a set.
    for (kind, process, shard_count) in
        [("manager", &mut manager, vec![]), ("executor", &mut executor, number_field(3, 16))]
    {
        let set = [bytes_field(1, &[1; 16]), number_field(2, 1), shard_count].concat();
        for (route, _) in documented(kind).into_iter().filter(|(_, rule)| *rule == "lease") {
            let set = if route.ends_with("/Deregister") { number_field(3, 0) } else { bytes_field(3, &set) };
            let message = [bytes_field(1, id.as_bytes()), bytes_field(2, &neighbours_key), set].concat();
            assert_eq!(neighbour.verdict(&process.address(), route, &message).await, "BAD_LEASE_KEY", "{route}");
            assert_eq!(log_lines(process, "route", route)[0]["reason"], "BAD_LEASE_KEY");
        }
    }
}

#[tokio::test]
async fn the_tunnel_port_serves_only_its_documented_routes_and_admits_only_whom_they_name() {
    let (place, port) = (Place::new(), crate::processes::free_address());
    make_credentials(&place);
    let mut manager = place.manager_with(&MEMBER);
    let mut executor = place.executor(&manager.address(), "executor-1", &member_with(&[LOG_ROUTES]));
    let address = format!("--set=tunnels.address={port}");
    let gateway = credentials::gateway(&place, &manager.address(), &member_with(&[CALLER, &address]));
    gateway.wait_for_log("the gateway is a member");

    let mut rules = documented("tunnel port");
    rules.retain(|route, _| !documented("all").contains_key(route));
    assert!(rules.contains_key(TUNNEL_PATH) && rules.contains_key(MANAGER_PATH));
    for (route, rule) in &rules {
        for (with, client, expected) in callers(&place, rule) {
            assert_eq!(client.verdict(&port, route, &[]).await, expected, "{route} with {with}");
        }
    }
    // The port has no reflection, so it is tried with everything that the other end of a tunnel serves.
    let client =
        Client::tls(place.path(), Some("certs/node")).with_tokens(&read(&place, "join"), &read(&place, "caller"));
    for route in served(&client, "executor", &mut executor).await.into_keys() {
        let answer = client.send(&port, &route, &[]).await.unwrap();
        let unknown = answer.status() == 404 || answer.headers().get("grpc-status").is_some_and(|code| code == "12");
        assert_eq!(unknown, !rules.contains_key(&*route), "{route}: {answer:?}");
    }
}
