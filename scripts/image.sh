#!/bin/sh
# Builds container images without a base image or a daemon: `image.sh [ARCH...]`. See docs/installation.md.
set -eu
cd "$(dirname "$0")/.."
. scripts/dist-common.sh
certificates=/etc/ssl/certs/ca-certificates.crt
scripts/install.sh buildah:buildah "ca-certificates:$certificates"
limit_mb=${IMAGE_LIMIT_MB:-60}
list=localhost/leasehold-multiarch:$version

if buildah manifest exists "$list"; then buildah manifest rm "$list" >/dev/null; fi
buildah manifest create "$list" >/dev/null

for arch in ${*:-amd64 arm64}; do
  root=$stage/$arch/root
  stage_binaries "$arch" "$root"

  # The loader and the libraries that the binaries name, from the toolchain that linked them.
  loader=$(readelf -l "$root/usr/bin/shard-manager" | sed -n 's/.*interpreter: \(.*\)]/\1/p')
  install -D "$("$gnu-gcc" -print-file-name="${loader##*/}")" "$root$loader"
  for library in $(readelf -d "$root"/usr/bin/* | sed -n '/\[ld-/d; s/.*NEEDED.*\[\(.*\)]/\1/p' | sort -u); do
    install -D "$("$gnu-gcc" -print-file-name="$library")" "$root/lib/$gnu/$library"
  done

  # Only the public authorities. The system's bundle also has those that the build machine trusts privately.
  install -d "$root${certificates%/*}" "$stage/$arch/data"
  awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root$certificates"
  install -d -m 1777 "$root/tmp"
  echo 'leasehold:x:999:999::/var/lib/leasehold:/sbin/nologin' >"$root/etc/passwd"
  echo 'leasehold:x:999:' >"$root/etc/group"
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
  install -D -m 644 LICENSE "$root/usr/share/doc/leasehold/copyright"
  for package in libc6 libgcc-s1 ca-certificates; do
    install -D -m 644 "/usr/share/doc/$package/copyright" "$root/usr/share/doc/$package/copyright"
  done

  image=localhost/leasehold:$version-$arch
  archive=$dist/leasehold_${version}_$arch.tar
  buildah build --quiet --platform "linux/$arch" --label "org.opencontainers.image.version=$version" \
    --file deploy/image/Containerfile --tag "$image" "$stage/$arch" >/dev/null
  rm -f "$archive"
  buildah push --quiet "$image" "docker-archive:$archive:localhost/leasehold:$version"
  report "$archive"
  if [ "$(stat -c %s "$archive")" -gt $((limit_mb * 1000000)) ]; then
    echo "the image for $arch is above $limit_mb MB" >&2
    exit 1
  fi
  buildah manifest add "$list" "containers-storage:$image" >/dev/null
done
echo "to publish: buildah manifest push --all $list docker://REGISTRY/leasehold:$version"
