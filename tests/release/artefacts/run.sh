#!/usr/bin/env bash
# `make trial NAME=release`: checks the folder that `make release` left. Give it the same ARCH. Arguments go to pytest.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."
. scripts/dist-common.sh
export RELEASE=$dist/release ARCH=${ARCH:-amd64 arm64}
[[ -e $RELEASE/SHA256SUMS ]] || fail 66 "there is no release in $RELEASE: run 'make release' first"
[[ " $ARCH " == *" $native "* ]] || fail 64 "ARCH must include $native, whose packages the tests install"

scripts/install.sh qemu-user-static:qemu-aarch64-static curl:curl
scripts/python-env.sh target/release-tests/python tests/release/artefacts/requirements.txt
for platform in $ARCH; do
  describe "$platform"
  [[ $libc == glibc ]] || continue
  use_conda_tools
  export "OLD_GCC_$cpu=${tools}gcc"
done
scripts/node-env.sh target/release-tests/python/bin/python -B -m pytest --verbose tests/release/artefacts "$@"
