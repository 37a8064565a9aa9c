#!/usr/bin/env bash
# Keeps the kubelet from changing the host's mounts, root file system, kernel settings and cgroups, then runs its
# arguments. The first step that fails ends the node.
set -euo pipefail

refuse() { echo "the node is not contained: $1" >&2 && exit 70; }
for kind in cgroup net mnt pid uts ipc; do
  ours=$(readlink "/proc/self/ns/$kind")
  [[ ${HOST_NAMESPACES:-} == *"$kind:["* && $HOST_NAMESPACES != *"$ours"* ]] ||
    refuse "it has no $kind namespace of its own; start it with enter.sh"
done
[[ $(findmnt --list --noheadings --output PROPAGATION | sort -u) == private ]] || refuse "some mounts are shared"

mount() { command mount --no-mtab "$@"; }
# Without `bind`, this would change the file system itself, also for the host.
make_read_only() { mount -o remount,bind,ro "$1"; }
# cover PATH TEXT: hides PATH behind a plain file.
cover() {
  echo "$2" >"/run/covers/${1##*/}"
  mount --bind "/run/covers/${1##*/}" "$1"
}

# The folders that stay writable. The new /run also hides the host's sockets.
mount --bind "$WORK" "$WORK"
install -d "$WORK"/{logs,var/{home,lib,log}}
install -d -m 1777 "$WORK/var/tmp"
ln -s /run "$WORK/var/run"
mount --bind "$WORK/var" /var
mount -t tmpfs -o mode=755 tmpfs /run
mount --make-rshared /var
mount --make-rshared /run
mkdir /run/covers

# The roots of these hierarchies are the cgroups that enter.sh made. It made none in cgroup v2, which stays unmounted.
umount --no-mtab --recursive /sys
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
while IFS=: read -r _ controllers _; do
  [[ -n $controllers ]] || continue
  mkdir "/sys/fs/cgroup/${controllers#name=}"
  mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
done </proc/self/cgroup

# Only the network's settings belong to a namespace. The kubelet insists on six others, so it is shown plain files.
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
make_read_only /proc/sys
cover /proc/sys/vm/overcommit_memory 1
cover /proc/sys/vm/panic_on_oom 0
cover /proc/sys/kernel/panic 10
cover /proc/sys/kernel/panic_on_oops 1
cover /proc/sys/kernel/keys/root_maxkeys 1000000
cover /proc/sys/kernel/keys/root_maxbytes 25000000

mount --bind /dev/null /dev/kmsg
cover /etc/resolv.conf 'nameserver 10.244.0.1'

make_read_only /
export HOME=/var/home TMPDIR=/var/tmp
for path in /etc /sys /proc/sys/vm/swappiness; do [[ ! -w $path ]] || refuse "$path is writable"; done

# No default route and no link to the host. Without a fixed MAC address, the bridge's would change with its ports.
ip link set lo up
ip link add cni0 address 02:00:0a:f4:00:01 type bridge
ip address add 10.244.0.1/24 dev cni0
ip link set cni0 up
ip route add 10.96.0.0/16 dev cni0
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables

exec "$@"
