//! T1, T3: files are read again while a process runs.

use super::credentials::{self, CA, CERT, JOIN, KEY, log_lines, manager_command, read, succeeded, write};
use crate::processes::{PATIENCE, refused};
use futures::StreamExt;
use leasehold_model::routing::Pace;
use leasehold_model::status::Detail;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::security::{Security, SecuritySettings};
use tokio::time::timeout;

fn client(security: &Security, address: &str) -> ManagerClient {
    ManagerClient::new(Dialer::tcp().secured(security).dial(&address.parse().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_is_served_once_its_key_fits_and_open_connections_go_on() {
    let place = credentials::place();
    for command in ["tls ca --dir new", "tls cert node 127.0.0.1 --dir new"] {
        succeeded(&manager_command(&place, command, &[]));
    }
    let mut manager = place.manager_with(&[CERT, KEY]);
    let address = manager.address();
    let ask = |ca| manager_command(&place, "executors", &["--manager", &address, ca]);
    let mut settings = SecuritySettings::default();
    settings.ca_file = Some(place.path().join("certs/ca.pem"));
    let connected = client(&Security::load(&settings).unwrap(), &address);
    connected.status(Detail::Brief).await.unwrap();

    write(&place, "certs/node.pem", &[&read(&place, "new/node.pem")]);
    log_lines(&manager, "error", "cannot be used with tls.cert_file");
    succeeded(&ask(CA));

    write(&place, "certs/node.key", &[&read(&place, "new/node.key")]);
    manager.logged("credentials reloaded", "keys");
    succeeded(&ask("--set=tls.ca_file=new/ca.pem"));
    refused(&ask(CA), 77, &["is not trusted", "tls.ca_file"]);
    connected.status(Detail::Brief).await.expect("it trusts only the old authority, so this is its old connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_listed_token_is_accepted_and_a_removed_one_ends_its_calls_and_streams() {
    let place = credentials::place();
    let (old, new) = ("the-old-join-token", "the-new-join-token");
    write(&place, "join", &["# a comment", new, "", old]);
    write(&place, "mine", &[old, new]);
    let mut manager = place.manager_with(&[JOIN]);
    let address = manager.address();
    let mut settings = SecuritySettings::default();
    settings.join_token_file = Some(place.path().join("mine"));
    let security = Security::load(&settings).unwrap();
    let client = client(&security, &address);
    let mut tables = leasehold_rpc::routing::tables(client.watch_routing(Pace::AtOnce).await.unwrap());
    tables.next().await.unwrap().unwrap();

    write(&place, "join", &[new]);
    manager.logged("credentials reloaded", "keys");
    assert_eq!(client.routing().await.unwrap_err().reason(), "BAD_JOIN_TOKEN", "only the first line is sent");
    let _executor = place.executor(&address, "executor-1", &[JOIN]);
    while let Some(table) = timeout(PATIENCE, tables.next()).await.unwrap() {
        assert!(table.unwrap().table.owners.is_empty(), "a table from after the removal was delivered");
    }

    write(&place, "mine", &[new]);
    security.reload();
    client.routing().await.unwrap();
}
