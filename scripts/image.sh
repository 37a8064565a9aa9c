#!/bin/sh
# Builds container images without a base image or a daemon: `image.sh [ARCH...]`. See docs/start/quickstart.md.
set -eu
cd "$(dirname "$0")/.."
export LEASEHOLD_PROFILE="${LEASEHOLD_PROFILE:-shipped}"
. scripts/dist-common.sh
certificates=/etc/ssl/certs/ca-certificates.crt
scripts/install.sh buildah:buildah "ca-certificates:$certificates"
limit_mb=${IMAGE_LIMIT_MB:-80}
too_large=
list=localhost/leasehold-multiarch:$version

# stage_debian_notices ROOT SUFFIX: the licences of the files that come from Debian, and where their source is. SUFFIX
# ends the names of the libraries' packages for another architecture.
stage_debian_notices() {
  for package in libc6 libgcc-s1 ca-certificates; do
    install -D -m 644 "/usr/share/doc/$package/copyright" "$1/usr/share/doc/$package/copyright"
  done
  # Those files only refer to the licences of glibc and libgcc.
  install -D -m 644 -t "$1/usr/share/common-licenses" /usr/share/common-licenses/LGPL-2.1 /usr/share/common-licenses/GPL-3
  {
    echo "The C libraries and the CA certificates in this image come from these Debian packages, unchanged."
    echo "For their source code, run 'apt-get source NAME=VERSION' on Debian for each Source and Built-Using below."
    # shellcheck disable=SC2016 # dpkg-query fills in the fields
    dpkg-query --show --showformat='\nPackage: ${Package} ${Version}\nSource: ${source:Package} ${source:Version}\nBuilt-Using: ${Built-Using}\n' \
      "libc6$2" "libgcc-s1$2" ca-certificates
  } >"$1/usr/share/doc/leasehold/debian-sources.txt"
  sed -i '/^Built-Using: $/d' "$1/usr/share/doc/leasehold/debian-sources.txt"
}

if buildah manifest exists "$list"; then buildah manifest rm "$list" >/dev/null; fi
buildah manifest create "$list" >/dev/null

# shellcheck disable=SC2048 # words are architectures
for arch in ${*:-amd64 arm64}; do
  root=$stage/$arch/root
  require_glibc "$arch"
  stage_binaries "$arch" "$root/usr/bin"

  # The loader and the libraries that the binaries name. They are Debian's, which get security updates.
  use_system_tools "$arch"
  loader=$(readelf -l "$root/usr/bin/shard-manager" | sed -n 's/.*interpreter: \(.*\)]/\1/p')
  install -D "$("${tools}gcc" -print-file-name="${loader##*/}")" "$root$loader"
  for library in $(needed_libraries "$root"/usr/bin/*); do
    install -D "$("${tools}gcc" -print-file-name="$library")" "$root/lib/$gnu/$library"
  done

  # Only the public authorities. The system's bundle also has those that the build machine trusts privately.
  install -d "$root${certificates%/*}" "$stage/$arch/data"
  awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root$certificates"
  install -d -m 1777 "$root/tmp"
  echo 'leasehold:x:999:999::/var/lib/leasehold:/sbin/nologin' >"$root/etc/passwd"
  echo 'leasehold:x:999:' >"$root/etc/group"
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
  install -D -m 644 LICENSE "$root/usr/share/doc/leasehold/copyright"
  install -m 644 "$NOTICES" "$root/usr/share/doc/leasehold/$NOTICES"
  stage_debian_notices "$root" "${tools:+-$arch-cross}"

  image=localhost/leasehold:$version-$arch
  archive=$dist/leasehold_${version}_$arch.tar
  buildah build --quiet --platform "linux/$arch" --label "org.opencontainers.image.version=$version" \
    --file deploy/image/Containerfile --tag "$image" "$stage/$arch" >/dev/null
  rm -f "$archive"
  buildah push --quiet "$image" "docker-archive:$archive:localhost/leasehold:$version"
  report "$archive"
  [ "$(stat -c %s "$archive")" -le $((limit_mb * 1000000)) ] || too_large="$too_large $arch"
  buildah manifest add "$list" "containers-storage:$image" >/dev/null
done
[ -z "$too_large" ] || fail "$TOO_LARGE" "the image is above $limit_mb MB for:$too_large"
echo "to publish: buildah manifest push --all $list docker://REGISTRY/leasehold:$version"
