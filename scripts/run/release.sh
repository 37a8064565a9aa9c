# The trials of what is released. BIN_AMD64 and BIN_ARM64 name folders of binaries to use instead of building them.

CONTAINERS="podman:podman runc:runc netavark:/usr/lib/podman/netavark aardvark-dns:/usr/lib/podman/aardvark-dns
  iproute2:ip iptables:iptables curl:curl"

# Runs a Python script in namespaces of its own, where it can use the manual's addresses and reaches nothing else.
isolated() {
  PATH=$PWD/target/tools/bin:$PATH unshare --net --mount $PYTHON "$@"
}

# A minimal Debian system with the programs that the manual uses.
prepare_debian() {
  local folder=target/release-tests/debian
  [[ ! -e $folder ]] || return 0
  scripts/install.sh mmdebstrap:mmdebstrap
  rm -rf $folder.new
  mkdir -p $folder.new
  mmdebstrap --variant=essential --include=systemd,dbus,passwd,curl,etcd-server,etcd-client,postgresql,python3-venv \
    --include=python3-grpcio,python3-protobuf,protobuf-compiler-grpc,python3-xxhash bookworm $folder.new
  mv $folder.new $folder
}

# What the manual's service installs beside our wheel, for Debian's Python.
prepare_wheels() {
  local folder=target/release-tests/wheels pins=clients/python/requirements-dev.txt
  [[ $pins -nt $folder ]] || return 0
  rm -rf $folder $folder.new
  target/python/bin/python -m pip download --quiet --disable-pip-version-check --only-binary=:all: \
    --python-version=3.11 --constraint $pins --dest $folder.new fastapi uvicorn xxhash
  mv $folder.new $folder
}

trial-upgrade() { ## running clusters of the last release are upgraded under load; no caller may see an error
  local old
  step-tools
  scripts/python-env.sh
  old=$(last_release_binaries)
  build_always --example carts
  exec $PYTHON tests/release/upgrade/upgrade.py --old "$old"
}

trial-release() { ## try what `make release` has built, outside the checkout
  exec tests/release/artefacts/run.sh
}

trial-wheel() { ## install the wheel outside the checkout, run the manual's service, and kill an executor
  make --no-print-directory wheel
  scripts/python-env.sh
  exec $PYTHON tests/release/wheel_check.py
}

trial-npm() { ## install the npm package outside the checkout, run the manual's service, and kill an executor
  make --no-print-directory npm
  exec $NODE_TEST clients/typescript/e2e/npm.test.mjs
}

trial-crates() { ## pack every crate, and build each from its package alone
  step-protoc
  # Cargo keeps the unpacked crates and their builds by version, so a second run would check against those of the first.
  rm -rf "${CARGO_HOME:-$HOME/.cargo}"/registry/src/-*/leasehold-* "$TARGET"/debug/.fingerprint/leasehold-*
  $CARGO package --locked --workspace
}

trial-library-outside() { ## build examples/carts.rs in an empty project against the last commit, and break it under load
  step-tools
  scripts/python-env.sh
  build_always
  exec tests/chaos/library/outside.sh
}

trial-first-run() { ## `make example` in a clone of the last commit, without root or protoc; it must refuse etcd
  scripts/python-env.sh
  scripts/install.sh python3-venv:/usr/share/doc/python3-venv
  exec $PYTHON tests/release/first_run.py
}

trial-git-install() { ## `pip install` from the git URL of the last commit, without root or protoc; it must accept etcd
  scripts/python-env.sh
  scripts/install.sh python3-venv:/usr/share/doc/python3-venv
  exec $PYTHON tests/release/first_run.py pip
}

trial-package() { ## install, start and remove the Debian package on a fresh system (root)
  make --no-print-directory package
  prepare_debian
  scripts/python-env.sh
  scripts/install.sh $CONTAINERS
  isolated tests/release/package.py
}

trial-manual() { ## the manual's commands on fresh Debian machines (root); ONLY=units for `dev` and `up`
  make --no-print-directory package wheel
  prepare_debian
  scripts/python-env.sh
  prepare_wheels
  scripts/install.sh $CONTAINERS
  scripts/conda-tool.sh grpcurl:grpcurl
  isolated tests/release/manual.py $ONLY
}

trial-image() { ## our image, and a service's own with `up`, under Compose (root); ONLY=units for the latter
  [[ $ONLY == units ]] || make --no-print-directory image
  make --no-print-directory wheel
  prepare_debian
  scripts/python-env.sh
  prepare_wheels
  scripts/install.sh $CONTAINERS qemu-user-static:qemu-aarch64-static haproxy:/usr/sbin/haproxy
  scripts/conda-tool.sh "docker-compose:$PWD/target/tools/bin/docker-compose"
  [[ $ONLY == units ]] || isolated tests/release/image.py ${ARCH:-amd64 arm64}
  isolated tests/release/image_units.py
}

trial-chart() { ## a real API server validates the Helm chart, the plain manifests and those of `up` (root)
  scripts/python-env.sh
  scripts/install.sh etcd-server:etcd openssl:openssl iproute2:ip
  scripts/conda-tool.sh kubernetes-helm:helm kubernetes-server:kube-apiserver \
    "kubernetes-client:$PWD/target/tools/bin/kubectl"
  isolated tests/release/chart.py
}

trial-kubernetes() { ## the manual's steps, rollouts and lost pods on a real kubelet (root); ONLY=units for `up`
  exec tests/release/kubernetes/run.sh
}

trial-alerts() { ## check and test the alert rules, and parse the dashboard's queries
  scripts/python-env.sh
  scripts/install.sh prometheus:promtool iproute2:ip
  isolated tests/release/alerts.py
}

trial-workflows() { ## check the hosted workflows with actionlint
  exec tests/release/workflows.sh
}

trial-site() { ## the site's checks find planted faults, and its search works in Chromium
  exec scripts/site.sh --test
}

trial-licenses() { ## the licences and sources of all dependencies, and their notices; installs cargo-deny and cargo-about
  cargo_tool deny
  $CARGO deny --locked --workspace check licenses bans sources
  CARGO=$CARGO scripts/notices.sh --check
}
