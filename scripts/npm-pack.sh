#!/usr/bin/env bash
# Packs clients/typescript and both binaries into target/dist/leasehold-VERSION.tgz, for this machine's platform.
# It takes the binaries from the folder BIN if that is set, and makes a release build otherwise.
set -euo pipefail
cd -P "$(dirname "$0")/.."
umask 022

if [[ -z ${BIN:-} ]]; then
  make --no-print-directory protoc
  "${CARGO:-cargo}" build --locked --release --bin shard-manager --bin shard-executor
  BIN=${CARGO_TARGET_DIR:-target}/release
fi
scripts/node-env.sh
PATH=$PWD/target/node/bin:$PATH
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$stage/bin" "$stage/libexec" target/dist
dist=$PWD/target/dist
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)

# A fresh build, so that the output of a source file that is gone is not packed.
clients/typescript/node_modules/.bin/tsc -p clients/typescript --outDir "$stage/dist"
cp clients/typescript/package.json LICENSE "$stage"
cp docs/typescript.md "$stage/README.md"
for binary in shard-manager shard-executor; do
  install -s "$BIN/$binary" "$stage/libexec"
  install clients/typescript/launch.sh "$stage/bin/$binary"
done

cd "$stage"
npm pkg set "version=$version" bin.shard-manager=bin/shard-manager bin.shard-executor=bin/shard-executor \
  "os[0]=$(node -p process.platform)" "cpu[0]=$(node -p process.arch)"
npm pkg delete devDependencies imports
echo "target/dist/$(npm pack --loglevel=error --pack-destination "$dist")"
