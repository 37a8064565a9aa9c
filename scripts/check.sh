#!/usr/bin/env bash
# `make check`. A package's checks run if their tools are installed; the last lines name those that did not.
set -euo pipefail
cd -P "$(dirname "$0")/.."
export NO_INSTALL=1
readonly NOT_INSTALLED=69 cargo=${CARGO:-cargo}

$cargo nextest --version >/dev/null 2>&1 || { echo "missing: cargo-nextest; \`make setup\` installs that" >&2 && exit $NOT_INSTALLED; }
scripts/error_texts.py
scripts/run.sh step lint-rust
left_out=()
for package in python node; do
  status=0
  "scripts/lint-$package.sh" || status=$?
  case $status in
    0) scripts/run.sh trial "$package" ;;
    "$NOT_INSTALLED") left_out+=("$package") ;;
    *) exit "$status" ;;
  esac
done
$cargo nextest run --locked --workspace --tests --profile check
for package in "${left_out[@]}"; do
  echo "NOT CHECKED: the $package package. Its tools are missing or out of date; \`make setup\` installs them." >&2
done
