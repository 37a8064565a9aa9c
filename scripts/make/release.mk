# Packages and their checks. BIN_AMD64 and BIN_ARM64 name folders of binaries to use instead of building them.

WITH_TOOLS = PATH="$(CURDIR)/target/tools/bin:$$PATH"
# In namespaces of its own, a check can use the manual's addresses and reaches nothing else.
ISOLATED = $(WITH_TOOLS) unshare --net --mount $(PYTHON)
CONTAINERS = podman:podman runc:runc netavark:/usr/lib/podman/netavark aardvark-dns:/usr/lib/podman/aardvark-dns \
  iproute2:ip iptables:iptables curl:curl

release: ## build every artefact for amd64 and arm64 into one folder, with checksums; publishes nothing
	scripts/release.sh

test-release: ## try what `make release` has built, outside the checkout
	tests/release/artefacts/run.sh

package: protoc ## build the Debian package in target/dist; ARCH=arm64 for another architecture
	scripts/package.sh $(ARCH)

image: protoc ## build container images for amd64 and arm64 in target/dist; ARCH=amd64 for one
	scripts/image.sh $(ARCH)

manifests: ## render deploy/kubernetes from the Helm chart
	@scripts/conda-tool.sh kubernetes-helm:helm
	$(WITH_TOOLS) scripts/manifests.sh

test-workflows: ## check the hosted workflows with actionlint
	tests/release/workflows.sh

test-first-run: python-env ## `make example` in a clone of the last commit, without root, sudo or protoc; its binaries must refuse etcd
	@scripts/install.sh python3-venv:/usr/share/doc/python3-venv
	$(PYTHON) tests/release/first_run.py

test-git-install: python-env ## `pip install` from the git URL of the last commit, without root or protoc; its binaries must accept etcd
	@scripts/install.sh python3-venv:/usr/share/doc/python3-venv
	$(PYTHON) tests/release/first_run.py pip

UPGRADE_FROM = $(LAST_RELEASE)
test-upgrade: tools python-env ## build an earlier release from git, upgrade its running clusters and switch witnesses on and off, under load; no caller may see an error
	tests/release/upgrade/build-release.sh $(UPGRADE_FROM)
	$(BUILD) --example carts
	$(PYTHON) tests/release/upgrade/upgrade.py --old "$$(tests/release/upgrade/build-release.sh $(UPGRADE_FROM))"

test-kubernetes: ## the manual's steps, rollouts and lost pods on a real kubelet, judged by callers (root); ONLY=units for `up`
	tests/release/kubernetes/run.sh

# A minimal Debian system with the programs that the manual uses.
target/release-tests/debian:
	@scripts/install.sh mmdebstrap:mmdebstrap
	rm -rf $@.new && mkdir -p $@.new
	mmdebstrap --variant=essential --include=systemd,dbus,passwd,curl,etcd-server,etcd-client,postgresql,python3-venv \
	  --include=python3-grpcio,python3-protobuf,protobuf-compiler-grpc,python3-xxhash bookworm $@.new
	mv $@.new $@

test-package: package target/release-tests/debian python-env ## install, start and remove the package on a fresh Debian (root)
	@scripts/install.sh $(CONTAINERS)
	$(ISOLATED) tests/release/package.py

# What the manual's service installs beside our wheel, for Debian's Python.
target/release-tests/wheels: clients/python/requirements-dev.txt
	@scripts/python-env.sh
	rm -rf $@ $@.new
	target/python/bin/python -m pip download --quiet --disable-pip-version-check --only-binary=:all: \
	  --python-version=3.11 --constraint $< --dest $@.new fastapi uvicorn xxhash
	mv $@.new $@

test-manual: package wheel target/release-tests/debian target/release-tests/wheels python-env ## run the manual's commands on fresh Debian machines (root); ONLY=units for `dev` and `up`
	@scripts/install.sh $(CONTAINERS)
	@scripts/conda-tool.sh grpcurl:grpcurl
	$(ISOLATED) tests/release/manual.py $(ONLY)

UNITS_ONLY = $(filter units,$(ONLY))
test-image: $(if $(UNITS_ONLY),,image) wheel target/release-tests/debian target/release-tests/wheels python-env ## run our image, and a service's own with `up`, under Compose (root); ONLY=units for the latter
	@scripts/install.sh $(CONTAINERS) qemu-user-static:qemu-aarch64-static haproxy:/usr/sbin/haproxy
	@scripts/conda-tool.sh docker-compose:$(CURDIR)/target/tools/bin/docker-compose
	$(if $(UNITS_ONLY),,$(ISOLATED) tests/release/image.py $(or $(ARCH),amd64 arm64))
	$(ISOLATED) tests/release/image_units.py

test-chart: python-env ## validate the Helm chart, the plain manifests and those of `up` against a real API server (root)
	@scripts/install.sh etcd-server:etcd openssl:openssl iproute2:ip
	@scripts/conda-tool.sh kubernetes-helm:helm kubernetes-server:kube-apiserver kubernetes-client:$(CURDIR)/target/tools/bin/kubectl
	$(ISOLATED) tests/release/chart.py

# Cargo keeps the unpacked crates and their builds by version, so a second run would check against those of the first.
test-crates: protoc ## pack every crate, and build each from its package alone
	rm -rf "$${CARGO_HOME:-$$HOME/.cargo}"/registry/src/-*/leasehold-* "$${CARGO_TARGET_DIR:-target}"/debug/.fingerprint/leasehold-*
	$(CARGO) package --locked --workspace

test-alerts: python-env ## check and test the alert rules, and parse the dashboard's queries
	@scripts/install.sh prometheus:promtool iproute2:ip
	$(ISOLATED) tests/release/alerts.py

.PHONY: release test-release package image manifests test-workflows test-upgrade test-kubernetes test-package
.PHONY: test-first-run test-git-install test-manual test-image test-chart test-crates test-alerts
