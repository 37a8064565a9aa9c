# Shared by package.sh and image.sh. Source it from the repository's root.
umask 022
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
native=$(dpkg --print-architecture)
dist=target/dist
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$dist"

# Prints the size of a file.
report() {
  stat -c %s "$1" | awk -v name="${2:-$1}" '{ printf "%6.1f MB  %s\n", $1 / 1e6, name }'
}

# stage_binaries ARCH ROOT: puts both binaries, stripped, into ROOT/usr/bin, and sets $gnu to the C toolchain's prefix.
# It takes them from the folder BIN_AMD64 or BIN_ARM64 if that is set, and builds them otherwise.
stage_binaries() {
  case $1 in
    amd64) cpu=x86_64 built=${BIN_AMD64:-} ;;
    arm64) cpu=aarch64 built=${BIN_ARM64:-} ;;
    *) echo "unknown architecture $1; use amd64 or arm64" >&2 && exit 64 ;;
  esac
  gnu=$cpu-linux-gnu
  if [ "$1" != "$native" ]; then
    scripts/install.sh "gcc-$(echo "$gnu" | tr _ -):$gnu-gcc" "libc6-dev-$1-cross:/usr/$gnu/lib/crt1.o"
  fi
  [ -n "$built" ] || build "$1" "$cpu-unknown-linux-gnu"
  for binary in shard-manager shard-executor; do
    install -D --strip --strip-program="$gnu-strip" "$built/$binary" "$2/usr/bin/$binary"
    report "$2/usr/bin/$binary" "$binary ($1)"
  done
}

# build ARCH TARGET: makes a release build and sets $built to its folder.
build() {
  if [ "$1" = "$native" ]; then
    "${CARGO:-cargo}" build --locked --release --bins
    built=${CARGO_TARGET_DIR:-target}/release
    return
  fi
  # CROSS_RUST may be slightly older than rust-version: distributions lag behind.
  path=${CROSS_RUST:+$CROSS_RUST/bin:}$PATH
  if [ ! -d "$(env PATH="$path" rustc --print target-libdir --target "$2")" ]; then
    echo "Rust lacks the target $2: run 'rustup target add $2', set CROSS_RUST, or pass ARCH=$native" >&2
    exit 69
  fi
  env PATH="$path" "CC_$2=$gnu-gcc" cargo build --locked --release --bins --target "$2" \
    --config "target.$2.linker='$gnu-gcc'" ${CROSS_RUST:+--ignore-rust-version}
  built=${CARGO_TARGET_DIR:-target}/$2/release
}
