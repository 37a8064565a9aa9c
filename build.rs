//! Names the build by a hash of its sources.
//!
//! A commit id would be missing outside git and wrong for a changed tree, and each commit would cause a rebuild.

use std::path::Path;
use std::{fs, io};
use xxhash_rust::xxh3::Xxh3;

/// What the binaries are made of. A packaged crate lacks the other crates, but its lock file has their checksums.
const SOURCES: &[&str] = &[
    "Cargo.lock",
    "Cargo.toml",
    "actors",
    "agents",
    "config",
    "credentials",
    "gateway",
    "hold",
    "model",
    "objects",
    "persistence",
    "rpc",
    "shards",
    "src",
];
const EXTENSIONS: &[&str] = &["css", "html", "js", "lock", "proto", "rs", "sql", "toml"];
/// Files and folders whose stem ends like this do not go into the binaries.
const SKIPPED: &[&str] = &["examples", "samples", "target", "tests"];

fn main() -> io::Result<()> {
    let mut hash = Xxh3::new();
    for source in SOURCES {
        add(Path::new(source), &mut hash)?;
    }
    println!("cargo:rustc-env=LEASEHOLD_BUILD={:012x}", hash.digest() >> 16);
    Ok(())
}

fn add(path: &Path, hash: &mut Xxh3) -> io::Result<()> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    if stem.starts_with('.') || SKIPPED.iter().any(|end| stem.ends_with(end)) {
        return Ok(());
    }
    if path.is_dir() {
        let mut entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        entries.sort();
        entries.iter().try_for_each(|entry| add(entry, hash))?;
    } else if path.is_file() && path.extension().is_some_and(|found| EXTENSIONS.iter().any(|wanted| found == *wanted)) {
        println!("cargo:rerun-if-changed={}", path.display());
        hash.update(format!("\0{}\0", path.display()).as_bytes());
        hash.update(&fs::read(path)?);
    }
    Ok(())
}
