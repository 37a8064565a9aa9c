#!/usr/bin/env bash
# `make trial NAME=kubernetes`: runs docs/deploy/kubernetes.md, the chart's layouts and deploy/up on a real kubelet. ONLY="WORD …"
# chooses the scenarios with one of these words in their name, as ONLY=units does those of deploy/up.
# BIN names a folder of binaries to use instead of a debug build.
set -euo pipefail
umask 022
bin=${BIN:+$(realpath -e "$BIN")}
cd -P "$(dirname "$0")/../../.."

needs() { echo "the trial kubernetes needs $1" >&2 && exit 69; }
((EUID == 0)) || needs root
grep -q '^[0-9]*:memory:' /proc/self/cgroup || needs "cgroup v1: boot with systemd.unified_cgroup_hierarchy=0"
[[ $PWD != /var/* && $PWD != /run/* ]] || needs "a checkout outside /var and /run, which the node hides"

tests/release/kubernetes/tools.sh
read -ra words <<<"${ONLY:-}"
chosen=${words[*]}
pytest=("$PWD/target/python/bin/python" -B -m pytest "$PWD/tests/release/kubernetes" -k "${chosen// / or }")
# Scenarios share a release, so those after a failure would prove nothing.
pytest+=(--verbose --exitfirst --capture=no --durations=0 --durations-min=1)
scenarios=$("${pytest[@]}" -k '' --collect-only -qq) || { echo "$scenarios" >&2 && exit 1; }
for word in "${words[@]}"; do
  [[ $scenarios == *"$word"* ]] || { printf 'no scenario has "%s" in its name:\n%s\n' "$word" "$scenarios" >&2 && exit 64; }
done

if [[ -z $bin ]]; then
  scripts/run.sh step protoc
  "${CARGO:-cargo}" build --locked --bins
  bin=$(realpath "${CARGO_TARGET_DIR:-target}/debug")
fi

work=$(mktemp -d /tmp/leasehold-node.XXXXXX)
clean_up() {
  if [[ -d $work/logs ]]; then
    rm -rf target/kubernetes/logs
    mv "$work/logs" target/kubernetes/logs
    echo "the node's logs are in target/kubernetes/logs"
  fi
  rm -rf --one-file-system "$work"
}
trap clean_up EXIT
trap 'exit 1' INT TERM HUP # With this trap, the shell waits for the node's end before it cleans up.

# The manual's commands run in $work, as in a checkout after `make image` and `make wheel`.
ln -s "$PWD/deploy" "$work/deploy"
ln -s "$bin" "$work/bin"
export DIST=$work/target/dist
# A store of its own leaves the machine's images alone. Debug binaries exceed the usual size limit.
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work"/buildah/{graph,run} >"$work/storage.conf"
arch=$(dpkg --print-architecture)
env CONTAINERS_STORAGE_CONF="$work/storage.conf" "BIN_${arch^^}=$bin" IMAGE_LIMIT_MB=500 scripts/image.sh "$arch" >/dev/null
scripts/wheel.sh "$bin"

tests/release/kubernetes/node/enter.sh "$work" target/kubernetes "${pytest[@]}"
