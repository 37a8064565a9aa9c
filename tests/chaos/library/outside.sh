#!/usr/bin/env bash
# Follows docs/languages/rust.md in an empty project outside the checkout, then runs the short demo with the result.
# The library comes from the last commit of this checkout.
set -euo pipefail
checkout=$(cd "$(dirname "$0")/../../.." && pwd)
project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT

(
  cd "$project"
  cargo init --name carts --vcs none
  # The page has several projects. This one's commands begin with leasehold-shards, and end before `cargo run`.
  sed -n '/^cargo add leasehold-shards/,/^cargo run/p' "$checkout/docs/languages/rust.md" |
    grep '^cargo add ' |
    sed 's,file:///CHECKOUT,"file://$checkout",' |
    checkout=$checkout bash -e
  cp "$checkout/examples/carts.rs" src/main.rs
  cargo build --target-dir target
)
"$checkout/target/python/bin/python" -B "$checkout/tests/chaos/library/demo.py" --short --service "$project/target/debug/carts"
