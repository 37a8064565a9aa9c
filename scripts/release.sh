#!/usr/bin/env bash
# Builds every artefact for the platforms in ARCH into target/dist/release, with checksums. See docs/internals/releasing.md.
set -euo pipefail
cd -P "$(dirname "$0")/.."
export LEASEHOLD_PROFILE="${LEASEHOLD_PROFILE:-shipped}"
. scripts/dist-common.sh
read -ra platforms <<<"${ARCH:-amd64 arm64}"
debian=()
for platform in "${platforms[@]}"; do
  describe "$platform"
  [[ $libc != glibc ]] || debian+=("$platform")
done
# An earlier release is replaced only by a complete one.
export DIST=$stage/release
mkdir "$DIST"

scripts/conda-tool.sh kubernetes-helm:helm
PATH=$PWD/target/tools/bin:$PATH helm package deploy/helm --destination "$stage" >/dev/null
[[ -e $stage/leasehold-$version.tgz ]] || fail 65 "deploy/helm/Chart.yaml does not have the version $version"
# Helm and npm give their files the same name.
mv "$stage/leasehold-$version.tgz" "$DIST/leasehold-chart-$version.tgz"

for platform in "${platforms[@]}"; do
  describe "$platform"
  name=leasehold-$version-$target
  scripts/release-binaries.sh "$platform" "$stage/$name"
  cp LICENSE "$NOTICES" "$stage/$name"
  tar --owner=0 --group=0 --numeric-owner -czf "$DIST/$name.tar.gz" -C "$stage" "$name"
  export "$bin_variable=$stage/$name"
done

scripts/wheel.sh --release "${platforms[@]}"
scripts/npm-pack.sh --release "${platforms[@]}"
status=0
if ((${#debian[@]} > 0)); then
  scripts/package.sh "${debian[@]}"
  # An image that is too large fails the release, but only at the end, so that the files can be examined.
  scripts/image.sh "${debian[@]}" || status=$?
  ((status == 0 || status == TOO_LARGE)) || exit "$status"
fi

(cd "$DIST" && sha256sum leasehold* >SHA256SUMS)
rm -rf "$dist/release"
mv "$DIST" "$dist/release"
echo
for file in "$dist"/release/*; do report "$file"; done
((status == 0)) || fail "$status" "do not publish this release: an image is above its size limit"
