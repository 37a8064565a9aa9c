#!/usr/bin/env bash
# `run.sh KIND NAME` runs a demo, a trial or a bench for `make KIND NAME=…`, or a step that the Makefile and CI share.
# Each is a function in scripts/run, declared as `KIND-NAME() { ## what it does`. Any other name lists those of the kind.
# Options are environment variables. That is how make passes those of its command line.
set -euo pipefail
cd -P "$(dirname "$0")/.."

kind=${1:?usage: run.sh demo|trial|bench|step NAME}
name=${2:-}
# The programs under test have their own use for NAME. Through MAKEFLAGS, a nested make would set it again.
unset NAME MAKEFLAGS
# With a trap, bash waits until the running command has cleaned up.
trap 'exit 143' TERM

for file in common steps system packages demos faults proofs benches release; do
  source "scripts/run/$file.sh"
done

list_names() {
  sed -n "s/^$kind-\([a-z-]*\)() { ## /\1 /p" scripts/run/*.sh | sort | while read -r one about; do
    printf '  %-17s %s\n' "$one" "$about"
  done
}

if [[ -z $name || $name == list ]]; then
  list_names
elif declare -F "$kind-$name" >/dev/null; then
  "$kind-$name"
else
  echo "There is no $kind named '$name'. NAME must be one of these:" >&2
  list_names >&2
  exit 64
fi
