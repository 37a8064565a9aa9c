#!/usr/bin/env bash
# Fetches the node's programs and the parts of the example's base image into target/kubernetes, unless they are there.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."
readonly tools=$PWD/target/kubernetes
readonly requirements=deploy/kubernetes/example/requirements.txt pins=clients/python/requirements-dev.txt

scripts/install.sh etcd-server:etcd iptables:iptables iproute2:ip openssl:openssl curl:curl buildah:buildah \
  mmdebstrap:mmdebstrap postgresql-15:/usr/lib/postgresql/15/bin/initdb
scripts/python-env.sh

wanted=$(cat tests/release/kubernetes/tools.sh $requirements $pins | sha256sum)
[[ -e $tools/installed && $(<"$tools/installed") == "$wanted" ]] && exit
echo "fetching Kubernetes into $tools"
rm -rf --one-file-system "$tools"
mkdir -p "$tools"/{debian,python}

bin=$tools/conda/bin
TOOLS=$tools/conda scripts/conda-tool.sh "kubernetes-server=1.34.3:$bin/kubelet" "kubernetes-client=1.34.3:$bin/kubectl" \
  "kubernetes-helm=4.2.0:$bin/helm" "coredns=1.8.4:$bin/coredns"

# Unpacked, not installed, so that no service starts. Debian 12 fixes their versions.
(
  cd "$tools/debian"
  apt-get -qq update
  apt-get -qq download {containerd,runc,containernetworking-plugins,conntrack,tini,catatonit,docker-registry}/bookworm
  for package in *.deb; do dpkg --extract "$package" .; done
  rm ./*.deb
  # Buildah takes the same arguments for the manual's `tag`, `build` and `push`.
  ln -s "$(command -v buildah)" usr/bin/docker
)

# The mode `unshare` keeps its mounts away from the host's.
mmdebstrap --quiet --mode=unshare --variant=essential --include=python3-pip \
  --dpkgopt='path-exclude=/usr/share/'{doc,locale}'/*' bookworm "$tools/python/debian.tar"
target/python/bin/python -m pip download --quiet --disable-pip-version-check --python-version=3.11 --only-binary=:all: \
  --dest="$tools/python/wheels" --constraint=$pins --requirement=$requirements xxhash
echo "$wanted" >"$tools/installed"
