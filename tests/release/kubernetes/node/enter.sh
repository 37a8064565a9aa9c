#!/usr/bin/env bash
# Runs a command on a one-node Kubernetes, in cgroups and namespaces of its own: `enter.sh WORK TOOLS COMMAND...`.
# WORK is a folder for the node's state and logs. This script is the only part that runs outside the namespaces.
set -euo pipefail
here=$(dirname "$(realpath "$0")") work=$(realpath "$1") tools=$(realpath "$2")
shift 2
readonly TIME_LIMIT=30m
cgroups=() unshare=

remove_cgroup() {
  for _ in {1..100}; do
    if find "$1" -depth -type d -delete 2>/dev/null; then return 0; fi
    sleep 0.1 # A cgroup is busy until its killed processes have gone.
  done
  find "$1" -depth -type d -delete
}

clean_up() {
  local code=$?
  trap '' INT TERM HUP
  if [[ -n $unshare ]] && kill -KILL "$unshare"; then
    # --kill-child passes that on to process 1, and the kernel to the rest of the node.
    wait "$unshare" 2>/dev/null || code=1
  fi
  for cgroup in "${cgroups[@]}"; do remove_cgroup "$cgroup" || code=1; done
  exit "$code"
}
trap clean_up EXIT
trap 'exit 1' INT TERM HUP

# Children of our own cgroups, so that our limits apply to the node too.
while IFS=: read -r _ controllers path; do
  [[ -n $controllers ]] || continue # cgroup v2
  parent=/sys/fs/cgroup/${controllers#name=}${path%/}
  [[ -e $parent/cgroup.procs ]] || { echo "$parent is not a cgroup" >&2 && exit 69; }
  cgroup=$parent/leasehold-node-$$
  mkdir "$cgroup"
  cgroups+=("$cgroup")
  if [[ ,$controllers, == *,cpuset,* ]]; then
    for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$cgroup/$file"; done
  fi
  if [[ ,$controllers, == *,cpu,* ]]; then
    # By default all pods together weigh as much as one process, and fail their probes on a busy machine.
    mkdir "$cgroup/k8s.io"
    echo 4096 >"$cgroup/cpu.shares"
    echo 8192 >"$cgroup/k8s.io/cpu.shares"
  fi
done </proc/self/cgroup

(
  for cgroup in "${cgroups[@]}"; do echo "$BASHPID" >"$cgroup/cgroup.procs"; done
  exec env -i PATH="$tools/conda/bin:$tools/debian/usr/bin:$tools/debian/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin" \
    WORK="$work" TOOLS="$tools" HOST_NAMESPACES="$(readlink /proc/self/ns/*)" \
    unshare --cgroup --net --mount --pid --uts --ipc --fork --kill-child --mount-proc --propagation private \
    tini-static -- timeout --foreground --verbose --kill-after=10s "$TIME_LIMIT" "$here/contain.sh" "$here/start.sh" "$@"
) &
unshare=$! code=0
wait "$unshare" || code=$?
unshare=
exit "$code"
