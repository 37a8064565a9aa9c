#!/bin/sh
# Builds the Debian package in target/dist: `package.sh [ARCH...]`. See docs/start/quickstart.md.
set -eu
cd "$(dirname "$0")/.."
. scripts/dist-common.sh
. scripts/dist-manual.sh

# shellcheck disable=SC2048 # words are architectures
for arch in ${*:-$native}; do
  root=$stage/$arch
  doc=$root/usr/share/doc/leasehold
  share=$root/usr/share/leasehold
  require_glibc "$arch"
  stage_binaries "$arch" "$root/usr/bin"
  install -d "$root/etc/leasehold" "$doc"
  install -D -m 644 -t "$root/lib/systemd/system" deploy/systemd/*.service
  install -D -m 644 -t "$share/samples" deploy/systemd/*.toml config/samples/*.toml
  install -D -m 644 -t "$share/monitoring" deploy/monitoring/alerts.yaml deploy/monitoring/dashboard.json
  cp -r --no-preserve=mode rpc/proto "$share"
  stage_manual_with_readme "$doc"
  # Debian has all notices in this file, which even systems without manuals keep.
  { cat LICENSE && echo && cat "$NOTICES"; } >"$doc/copyright"

  size=$(du -sk "$root" | cut -f1)
  glibc=$(needed_glibc "$root"/usr/bin/*)
  install -D -t "$root/DEBIAN" deploy/debian/postinst deploy/debian/prerm deploy/debian/postrm
  sed "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@SIZE@/$size/; s/@GLIBC@/$glibc/" deploy/debian/control >"$root/DEBIAN/control"
  (cd "$root" && find lib usr -type f -exec md5sum {} + >DEBIAN/md5sums)
  package=$dist/leasehold_${version}_$arch.deb
  dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$package" >/dev/null
  report "$package"
done
