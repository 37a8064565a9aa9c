#!/usr/bin/env bash
# Starts Kubernetes inside the contained node, with a registry, and runs its arguments once the node is ready.
set -euo pipefail
here=$(dirname "$0")
readonly ADDRESS=10.244.0.1 WAIT_S=120
export KUBECONFIG=/run/node/kubeconfig REGISTRY=127.0.0.1:5000
export BUILDAH_ISOLATION=chroot CONTAINERS_CONF=$here/containers.toml CONTAINERS_REGISTRIES_CONF=$here/registries.toml

daemon() { "$@" >"$WORK/logs/$1.log" 2>&1 & }
await() {
  local deadline=$((SECONDS + WAIT_S)) output
  until output=$(timeout "$WAIT_S" "$@" 2>&1); do
    ((SECONDS < deadline)) || { echo "the node did not start: $*: $output" >&2 && exit 1; }
    sleep 0.5
  done
}

cd "$WORK"
mkdir /run/node
pushd /run/node >/dev/null
ln -s "$here" config
ln -s "$TOOLS/debian/usr/lib/cni" cni-plugins

# Nothing outside can reach the node, so all components share one certificate and one administrator's token.
openssl genrsa -out node.key 2048
openssl genrsa -out accounts.key 2048
openssl req -x509 -key node.key -out node.crt -days 1 -subj /CN=node -addext "subjectAltName=IP:$ADDRESS"
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
{
  kubectl config set-cluster node --server="https://$ADDRESS:6443" --certificate-authority=node.crt
  kubectl config set-credentials admin --token="$token"
  kubectl config set-context node --cluster=node --user=admin
  kubectl config use-context node
} >/dev/null

daemon etcd --data-dir=etcd
daemon docker-registry serve config/registry.yaml
daemon containerd --config=config/containerd.toml
daemon kube-apiserver --advertise-address=$ADDRESS --bind-address=$ADDRESS --etcd-servers=http://127.0.0.1:2379 \
  --token-auth-file=tokens.csv --tls-cert-file=node.crt --tls-private-key-file=node.key \
  --service-account-issuer="https://$ADDRESS:6443" --service-account-key-file=accounts.key \
  --service-account-signing-key-file=accounts.key --service-cluster-ip-range=10.96.0.0/16 \
  --kubelet-preferred-address-types=InternalIP
await ctr version
await kubectl get --raw=/readyz

daemon kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --root-ca-file=node.crt \
  --service-account-private-key-file=accounts.key --flex-volume-plugin-dir=/var/lib/volume-plugins
daemon kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
daemon kubelet --kubeconfig=kubeconfig --config=config/kubelet.yaml --hostname-override=node --node-ip=$ADDRESS \
  --max-open-files="$(ulimit -Hn)"
# The zeros keep it from changing settings that the whole machine shares.
daemon kube-proxy --kubeconfig=kubeconfig --hostname-override=node --proxy-mode=iptables --cluster-cidr=10.244.0.0/24 \
  --oom-score-adj=0 --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
daemon coredns -conf config/Corefile

# The image of each pod's sandbox. Its process sleeps, reaps orphans and exits at SIGTERM.
buildah build --quiet --file=config/pause.Containerfile --tag="$REGISTRY/pause:1" "$TOOLS/debian/usr/bin" >/dev/null
await buildah push "$REGISTRY/pause:1"
await kubectl wait --for=condition=Ready node/node
await kubectl get serviceaccount default
await getent hosts kubernetes.default.svc.cluster.local
echo "the node is ready after $SECONDS s"

popd >/dev/null
exec "$@"
