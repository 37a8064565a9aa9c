#!/usr/bin/env bash
# Runs `cargo check` on the binaries without etcd, for macOS on ARM. It links nothing and runs nothing.
# Rust and that target's standard library come from conda-forge. cargo-zigbuild lets Zig compile the dependencies' C code.
set -euo pipefail
cd -P "$(dirname "$0")/.."
. scripts/dist-common.sh
describe arm64-macos

rust=$PWD/target/toolchains/$target-rust-$CONDA_RUST
TOOLS=$rust scripts/conda-tool.sh "rust=$CONDA_RUST:$rust/bin/rustc" "rust-std-$target=$CONDA_RUST:$rust/bin/rustc"

zig=$PWD/target/toolchains/zig
scripts/python-env.sh "$zig" scripts/check-macos-requirements.txt

# Another compiler would rebuild the build scripts of the usual folder, so this check has its own.
PATH=$rust/bin:$zig/bin:$PATH MACOSX_DEPLOYMENT_TARGET=$MIN_MACOS.0 \
  cargo-zigbuild check --locked --bins --no-default-features --ignore-rust-version \
  --target "$target" --target-dir "${CARGO_TARGET_DIR:-target}/macos"
