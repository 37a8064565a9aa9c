# shellcheck shell=sh disable=SC2034 # the scripts that source this file use its variables
# Builds and checks the binaries of every artefact. Source it from the repository's root. See docs/internals/releasing.md.
umask 022
readonly MAX_GLIBC=2.28 MIN_MACOS=11 CONDA_GCC=14.3.0 CONDA_RUST=1.94.0
readonly PLATFORMS='amd64 arm64 amd64-musl arm64-musl amd64-macos arm64-macos'
readonly NOTICES=THIRD-PARTY-NOTICES.txt # goes wherever the binaries go
readonly TOO_LARGE=73 # the exit code for an image above its size limit
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
native=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
if [ "$(uname -s)" = Darwin ]; then
  native=$native-macos
elif ! getconf GNU_LIBC_VERSION >/dev/null 2>&1; then
  native=$native-musl
fi
dist=$(mkdir -p "${DIST:-target/dist}" && cd "${DIST:-target/dist}" && pwd)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

# fail CODE MESSAGE
fail() {
  echo "$2" >&2
  exit "$1"
}

# Prints the size of a file.
report() {
  wc -c <"$1" | awk -v name="${2:-${1#"$PWD"/}}" '{ printf "%6.1f MB  %s\n", $1 / 1e6, name }'
}

# describe PLATFORM: sets its names in Rust, npm and Debian, and $given to the folder of its ready binaries, if any.
describe() {
  echo "$PLATFORMS" | tr ' ' '\n' | grep -qxF -- "$1" || fail 64 "unknown platform $1; use one of: $PLATFORMS"
  case $1 in
    amd64*) cpu=x86_64 npm_cpu=x64 elf_cpu=3e00 macho_cpu=07000001 ;;
    arm64*) cpu=aarch64 npm_cpu=arm64 elf_cpu=b700 macho_cpu=0c000001 ;;
  esac
  case $1 in
    *-macos) os=darwin libc='' target=$cpu-apple-darwin npm_name=leasehold-darwin-$npm_cpu ;;
    *-musl) os=linux libc=musl target=$cpu-unknown-linux-musl npm_name=leasehold-linux-$npm_cpu-musl ;;
    *) os=linux libc=glibc target=$cpu-unknown-linux-gnu npm_name=leasehold-linux-$npm_cpu-gnu ;;
  esac
  gnu=$cpu-linux-gnu
  bin_variable=BIN_$(echo "$1" | tr a-z- A-Z_)
  eval "given=\${$bin_variable:-}"
  [ "$1" != "$native" ] || given=${given:-${BIN:-}}
}

require_glibc() {
  describe "$1"
  [ "$libc" = glibc ] || fail 64 "there is no Debian package or image for $1; use amd64 or arm64"
}

# stage_binaries PLATFORM FOLDER: describes the platform, and puts both binaries, stripped, into the folder.
stage_binaries() {
  describe "$1"
  built=$given
  [ -n "$built" ] || build "$1"
  mkdir -p "$2"
  for binary in shard-manager shard-executor; do
    check_format "$1" "$built/$binary"
    install -m 755 "$built/$binary" "$2/$binary"
    if [ "$os" = linux ] && readelf --section-headers "$2/$binary" | grep -q '\.symtab'; then
      use_system_tools "$1"
      "${tools}strip" "$2/$binary"
    fi
    report "$2/$binary" "$binary ($1)"
  done
}

# check_format PLATFORM FILE: the file's header must name the platform's system and processor.
check_format() {
  [ -f "$2" ] || fail 66 "there is no $2"
  case $os:$(od -An -N20 -tx1 "$2" | tr -d ' \n') in
    linux:7f454c46*"$elf_cpu" | darwin:cffaedfe"$macho_cpu"*) ;;
    *) fail 65 "$2 is not a program for $1" ;;
  esac
  [ "$libc" != musl ] || [ -z "$(needed_glibc "$2")" ] || fail 65 "$2 needs glibc, which $1 lacks"
}

# Prints the newest glibc that the symbols of these files need.
needed_glibc() {
  readelf --version-info "$@" | sed -n 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/; s/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' |
    sort -V | tail -1
}

# Prints the shared libraries that these files need, without the loader.
needed_libraries() {
  readelf --dynamic "$@" | sed -n '/\[ld-/d; s/.*NEEDED.*\[\(.*\)]/\1/p' | sort -u
}

# check_portable PLATFORM FOLDER: the Linux binaries in the folder must need nothing of the machine that built them.
check_portable() {
  set -- "$1" "$2/shard-manager" "$2/shard-executor"
  needed=$(needed_glibc "$2" "$3")
  if [ "$(printf '%s\n' "$needed" "$MAX_GLIBC" | sort -V | tail -1)" != "$MAX_GLIBC" ]; then
    fail 65 "the binaries for $1 need glibc $needed, and a release may need $MAX_GLIBC at most"
  fi
  if needed=$(needed_libraries "$2" "$3" | grep -vE '^lib(c|m|dl|rt|pthread|gcc_s)\.so'); then
    fail 65 "the binaries for $1 need $needed, which not every system has"
  fi
  if readelf --dynamic "$2" "$3" | grep -E '\((RPATH|RUNPATH)\)' >&2; then
    fail 65 "the binaries for $1 look for libraries in a folder of the build machine"
  fi
}

# use_system_tools PLATFORM: sets $tools to the prefix of the system's gcc and binutils for the platform's processor.
use_system_tools() {
  tools=
  [ "${1%-*}" != "${native%-*}" ] || return 0
  tools=$gnu-
  scripts/install.sh "gcc-$(echo "$gnu" | tr _ -):$gnu-gcc" "libc6-dev-${1%-*}-cross:/usr/$gnu/lib/crt1.o"
}

# Sets $tools to the prefix of conda-forge's gcc and binutils, which link against the old glibc in $sysroot.
use_conda_tools() {
  prefix=$PWD/target/toolchains/$cpu-gcc-$CONDA_GCC-glibc-$MAX_GLIBC
  tools=$prefix/bin/$cpu-conda-linux-gnu- sysroot=$prefix/$cpu-conda-linux-gnu/sysroot
  TOOLS=$prefix scripts/conda-tool.sh "gcc_impl_linux-${cpu#x86_}=$CONDA_GCC:${tools}gcc" \
    "sysroot_linux-${cpu#x86_}=$MAX_GLIBC:$sysroot/lib64/libc.so.6"
  # This gcc would write its own folder into each program's search path for libraries.
  sed -i 's/%{!static:-rpath [^}]*}//' "$("${tools}gcc" -print-file-name=specs)"
}

has_micromamba() { command -v micromamba >/dev/null; }
has_target() { [ -d "$("${rust:+$rust/bin/}rustc" --print target-libdir --target "$target")" ]; }

# choose_rust PLATFORM: sets $rust to the prefix of a Rust with the target, or to nothing for the one on the PATH.
choose_rust() {
  rust=
  command -v "${CARGO:-cargo}" >/dev/null || fail 69 "${CARGO:-cargo} was not found: install Rust, or set $bin_variable"
  [ "$1" != "$native" ] || return 0
  rust=${CROSS_RUST:-}
  if [ -z "$rust" ] && ! has_target && [ "$libc" = glibc ] && has_micromamba; then
    echo "Rust lacks the target $target, so conda-forge's Rust $CONDA_RUST builds it"
    rust=$PWD/target/toolchains/$cpu-rust-$CONDA_RUST
    TOOLS=$rust scripts/conda-tool.sh "rust=$CONDA_RUST:$rust/bin/rustc" "rust-std-$target=$CONDA_RUST:$rust/bin/rustc"
  fi
  has_target || fail 69 "Rust lacks the target $target: run 'rustup target add $target', set CROSS_RUST, or pass ARCH=$native"
}

# build PLATFORM: makes an optimised build and sets $built to its folder. LEASEHOLD_PROFILE chooses the profile.
build() {
  profile=${LEASEHOLD_PROFILE:-release}
  built=${CARGO_TARGET_DIR:-target}/$target/$profile
  choose_rust "$1"
  if command -v apt-get >/dev/null; then scripts/run.sh step protoc; fi
  if [ "$os" = darwin ]; then
    run_cargo "MACOSX_DEPLOYMENT_TARGET=$MIN_MACOS.0"
  elif [ "$libc" = musl ]; then
    [ "$1" = "$native" ] || scripts/install.sh musl-tools:musl-gcc
    run_cargo
  elif has_micromamba; then
    use_conda_tools
    run_cargo_with_tools
    check_portable "$1" "$built"
  else
    echo "micromamba was not found, so the binaries will need this system's glibc instead of $MAX_GLIBC" >&2
    use_system_tools "$1"
    run_cargo_with_tools
  fi
  # Scripts expect this machine's binaries where a plain release build leaves them.
  mkdir -p "${CARGO_TARGET_DIR:-target}/release"
  [ "$1" != "$native" ] || install "$built/shard-manager" "$built/shard-executor" "${CARGO_TARGET_DIR:-target}/release"
}

run_cargo_with_tools() {
  suffix=$(echo "$target" | tr - _)
  run_cargo "CC_$suffix=${tools}gcc" "AR_$suffix=${tools}ar" "CARGO_TARGET_$(echo "$target" | tr a-z- A-Z_)_LINKER=${tools}gcc"
}

# run_cargo [VARIABLE=VALUE...]. Another Rust may be slightly older than rust-version: distributions lag behind.
run_cargo() {
  # These settings keep the image within its limit. The last crate sets the level of the link-time optimisation.
  # The stores are the largest of the other crates, and mostly wait for a database.
  env PATH="${rust:+$rust/bin:}$PATH" "$@" "${CARGO:-cargo}" build --locked --profile "$profile" --bins --target "$target" \
    --config 'profile.shipped.lto="fat"' --config 'profile.shipped.package.leasehold.opt-level="s"' \
    --config 'profile.shipped.package.leasehold-persistence.opt-level="s"' \
    ${rust:+--ignore-rust-version}
}
