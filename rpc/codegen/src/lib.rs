//! Keeps the files in `rpc/src/wire` current. They are checked in so that no user builds a code generator.
//!
//! `make protos` rewrites them. This crate does not depend on `rpc`, so that works while `rpc` does not compile.

#[cfg(test)]
fn assert_is_current(name: &str) {
    use std::fs;
    use std::path::Path;

    let generated = fs::read(Path::new(env!("OUT_DIR")).join(name)).unwrap();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/wire").join(name);
    if std::env::var_os("WRITE_GENERATED").is_some() {
        fs::write(&path, &generated).unwrap();
    }
    assert!(fs::read(&path).unwrap() == generated, "rpc/src/wire/{name} is out of date; run `make protos`");
}

#[test]
fn the_checked_in_code_matches_the_protos() {
    assert_is_current("leasehold.v1.rs");
}

#[test]
fn the_checked_in_descriptors_match_the_protos() {
    assert_is_current("leasehold.v1.binpb");
}
