//! Files as editors and `cat` leave them, and secrets in the wrong place.

use super::credentials::{self, CA, CERT, JOIN, KEY, executor_command, manager_command, read, succeeded, write};
use crate::processes::{refused, text};
use leasehold_credentials::{Authorities, File};

#[test]
fn both_authorities_of_the_reported_bundles_are_read() {
    for name in ["ca-bundle-bom.pem", "ca-bundle-no-newline.pem"] {
        let path = format!("{}/tests/process/security/inputs/{name}", env!("CARGO_MANIFEST_DIR"));
        let content = File::new("tls.ca_file", path).read().unwrap();
        assert_eq!(Authorities::parse(&content).unwrap().roots.len(), 2, "{name}");
    }
}

#[test]
fn every_authority_of_a_bundle_is_trusted_despite_a_byte_order_mark_or_a_missing_newline() {
    let place = credentials::place();
    let mut manager = place.manager_with(&[CERT, KEY]);
    let flags = ["--manager", &manager.address(), "--set=tls.ca_file=bundle.pem"];
    let ours = read(&place, "certs/ca.pem");
    let others = include_str!("inputs/ca-bundle-no-newline.pem").trim();
    for bundle in [format!("\u{feff}{ours}\n{others}"), format!("{others}{ours}"), format!("{others}\n\u{feff}{ours}")]
    {
        write(&place, "bundle.pem", &[&bundle]);
        succeeded(&manager_command(&place, "executors", &flags));
    }
    write(&place, "bundle.pem", &[&others[..100], &ours]);
    refused(&manager_command(&place, "executors", &flags), 78, &["tls.ca_file", "incomplete"]);
}

#[test]
fn a_token_a_certificate_and_a_key_may_begin_with_a_byte_order_mark() {
    let (place, token) = (credentials::place(), include_str!("inputs/token-bom.txt"));
    write(&place, "join", &[token]);
    write(&place, "mine", &[token.strip_prefix('\u{feff}').unwrap()]);
    for file in ["certs/node.pem", "certs/node.key"] {
        write(&place, file, &[&format!("\u{feff}{}", read(&place, file))]);
    }
    let mut manager = place.manager_with(&[CERT, KEY, JOIN]);
    let flags = ["--manager", &manager.address(), CA, "--set=cluster.join_token_file=mine"];
    succeeded(&manager_command(&place, "executors", &flags));
}

#[test]
fn the_lines_of_a_token_file_may_end_with_a_carriage_return_alone() {
    let place = credentials::place();
    write(&place, "join", &["# tokens\rthe-first-of-two-tokens\rthe-second-of-two-tokens\r"]);
    write(&place, "mine", &["the-second-of-two-tokens"]);
    let mut manager = place.manager_with(&[CERT, KEY, JOIN]);
    let flags = ["--manager", &manager.address(), CA, "--set=cluster.join_token_file=mine"];
    succeeded(&manager_command(&place, "executors", &flags));
}

#[test]
fn a_file_in_utf16_is_read_only_with_a_byte_order_mark() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read_saved = |text: &str| {
        std::fs::write(&file, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        File::new("admin.token_file", file.path()).read().map(|content| content.text)
    };

    assert_eq!(read_saved("\u{feff}token\r\n").as_deref(), Ok("token\r\n"));
    assert!(read_saved("token\r\n").unwrap_err().why.contains("save it as UTF-8"));
}

#[test]
fn a_secret_in_the_wrong_place_is_refused_without_being_shown() {
    let place = credentials::place();
    let etcd = "store.url=etcd:http://127.0.0.1:1";
    let of_manager: &[&[&str]] = &[
        &["store.url=host=db password=hunter2 user=me"],
        &["store.url=host=db password = 'a hunter2'"],
        &["store.url=Host=db;Password=hunter2"],
        &["store.url=postgres://me@127.0.0.1:1/x password=hunter2"],
        &["store.url=postgres://me@127.0.0.1:1/x?sslmode=require password=hunter2"],
        &["store.url=postgres://me@127.0.0.1:1/x?password=a&hunter2"],
        &["store.url=postgres://me@127.0.0.1:1/x?passfile=hunter2"],
        &["admin.token_file=hunter2"],
        &["cluster.join_token_file=/hunter2/Zm9vYmFy+Zm9vYmFyQQ=="],
        &["tls.cert_file=certs/node.pem", "tls.key_file=-----BEGIN PRIVATE KEY-----\nhunter2\n-----END"],
        &["tls.cert_file=certs/node.pem", "tls.key_file=-----BEGIN PRIVATE KEY----- hunter2/x -----END"],
        &[etcd, "store.user=me", "store.password_file=hunter2"],
    ];
    let of_executor: &[&[&str]] = &[
        &["oplog.url=host=db password=hunter2"],
        &["oplog.url=rediss://127.0.0.1:1", "oplog.ca_file=hunter2"],
        &["bridge.apps=cart=https://127.0.0.1:1", "bridge.ca_file=hunter2"],
        &[
            "oplog.archive.to=blobs",
            "oplog.archive.url=s3://bucket/x",
            "oplog.archive.endpoint=http://127.0.0.1:1",
            "oplog.archive.credentials_file=hunter2",
        ],
    ];
    for (run, rows) in [manager_command, executor_command].into_iter().zip([of_manager, of_executor]) {
        for settings in rows {
            let flags: Vec<_> = settings.iter().flat_map(|setting| ["--set", setting]).collect();
            let outputs = ["config check", "config show"].map(|line| run(&place, line, &flags));
            refused(&outputs[0], 78, &[settings.last().unwrap().split('=').next().unwrap()]);
            let said = outputs.map(|output| text(&output.stdout) + &text(&output.stderr)).concat();
            assert!(!said.contains("hunter2"), "{said}");
        }
    }
}
