//! Keeps `rpc/src/wire/leasehold.v1.rs` current. That file is checked in so that users of the client build no code generator.
//!
//! `make protos` rewrites it. This crate does not depend on `rpc`, so that works while `rpc` does not compile.

#[test]
fn the_checked_in_code_matches_the_protos() {
    let generated = include_str!(concat!(env!("OUT_DIR"), "/leasehold.v1.rs"));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/wire/leasehold.v1.rs");
    if std::env::var_os("WRITE_GENERATED").is_some() {
        std::fs::write(path, generated).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == generated, "{path} is out of date; run `make protos`");
}
