# Helpers sourced by the shell scripts. They need only bash, coreutils and cargo, because a fresh machine has no redis-tools.
# shellcheck shell=bash

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
node= # the program to start; set by build_node
profile=release # the Cargo profile that build_node uses

die() {
  echo "${0##*/}: $*" >&2
  exit 1
}

# Prints a script's leading comment block as its help text.
help_of() {
  awk 'NR > 1 && !/^#/ {exit} NR > 1 {sub(/^# ?/, ""); print}' "$1"
}

# apt_install PACKAGE...: installs any missing packages, with sudo if necessary, without starting their services.
apt_install() {
  local package missing=() sudo=()
  for package; do
    [[ $(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null) == installed* ]] || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  ((EUID == 0)) || sudo=(sudo)
  echo "installing ${missing[*]}" >&2
  "${sudo[@]}" bash -ec '
    policy=/usr/sbin/policy-rc.d
    if [[ ! -e $policy ]]; then
      trap "rm -f $policy" EXIT
      printf "#!/bin/sh\nexit 101\n" >$policy && chmod +x $policy
    fi
    apt-get update -qq || true # an unrelated source may be unreachable
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends -oDPkg::Lock::Timeout=300 "$@"
  ' bash "${missing[@]}" >&2 || die "cannot install packages: run as root: apt-get install ${missing[*]}"
}

# apt_unpack DIRECTORY PACKAGE...: unpacks packages without root, using private package lists. $APT_SOURCE, a line in
# sources.list format, replaces the system's sources.
apt_unpack() (
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work"/{parts,lists/partial,cache/archives/partial} "${1%/*}"
  apt=(apt-get -qq "-oDir::State::Lists=$work/lists" "-oDir::Cache=$work/cache" -oAcquire::Languages=none -oAPT::Sandbox::User=root)
  if [[ -n ${APT_SOURCE:-} ]]; then
    echo "$APT_SOURCE" >"$work/parts/only.list"
    apt+=(-oDir::Etc::SourceList=/dev/null "-oDir::Etc::SourceParts=$work/parts")
  fi
  "${apt[@]}" update >&2 || true # an unrelated source may be unreachable
  (cd "$work" && "${apt[@]}" download "${@:2}") >&2 || die "cannot download ${*:2}: check the network and apt's sources"
  for package in "$work"/*.deb; do dpkg-deb -x "$package" "$work/files" || exit; done
  rm -rf "$1" && mv "$work/files" "$1"
)

# conda_install DIRECTORY PACKAGE...: creates an environment from conda-forge.
conda_install() {
  local client rattler=${1%/*}/rattler
  for client in micromamba mamba conda; do
    if command -v $client >/dev/null; then
      $client create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}"
      return
    fi
  done
  pip_install "$rattler" py-rattler==0.30.2 || return
  PYTHONPATH=$rattler python3 - "$@" <<'END'
import asyncio, sys
import rattler

async def create(prefix: str, *packages: str) -> None:
    records = await rattler.solve(["conda-forge"], list(packages), virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, prefix, show_progress=False)

asyncio.run(create(*sys.argv[1:]))
END
}

# pip_install DIRECTORY PACKAGE...: installs into a private directory, unless it already holds exactly these packages.
pip_install() {
  [[ $(cat "$1/installed" 2>/dev/null) != "${*:2}" ]] || return 0
  rm -rf "$1"
  PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --no-compile --target "$@" >&2 && echo "${*:2}" >"$1/installed"
}

# Prints the Debian mirror in apt's sources. Fails on other distributions.
debian_mirror() {
  { grep -shE '^(deb|URIs:) ' /etc/apt/sources.list{,.d/debian.sources} || true; } | grep -m1 -oE '[a-z+]+://[^ ]*/debian(/|\.list)?( |$)'
}

# Installs the C toolchain and OpenSSL headers that the build needs.
install_compilers() {
  command -v cargo >/dev/null || die "cargo is required: install Rust with rustup"
  { command -v cc && command -v make && pkg-config --exists openssl; } >/dev/null 2>&1 ||
    apt_install build-essential libssl-dev pkg-config
}

# Makes build_node use the profile that builds fastest, unless a release build exists.
prefer_existing_build() {
  [[ -x ${CARGO_TARGET_DIR:-$root/target}/release/coreslot ]] || profile=first
}

# Builds the binary and sets $node to its path. If $CORESLOT is set, uses that binary without building.
build_node() {
  node=${CORESLOT:-}
  if [[ -n $node ]]; then
    command -v "$node" >/dev/null || die "\$CORESLOT is $node: no such program"
    return
  fi
  install_compilers
  node=${CARGO_TARGET_DIR:-$root/target}/$profile/coreslot
  (
    cd "$root" || exit
    # To save build time, disable jemalloc's default debug information and its unused second library.
    [[ $profile != first ]] || export CFLAGS="-g0 ${CFLAGS:-}" MAKEFLAGS=STATIC_LIBS=lib/libjemalloc_pic.a
    cargo build --profile "$profile" --locked
  )
}

# call PORT ARG...: sends one command and prints the raw reply. Fails if it cannot connect. Authenticates with $REDISCLI_AUTH if
# set.
call() {
  local port=$1
  shift
  (
    exec 3<>"/dev/tcp/127.0.0.1/$port" || exit 1
    if [[ -n ${REDISCLI_AUTH:-} ]]; then
      printf 'AUTH "%s"\r\n' "$REDISCLI_AUTH" >&3
      read -r -t 10 <&3
    fi
    printf '%s\r\nQUIT\r\n' "$*" >&3
    timeout 10 cat <&3
  ) 2>/dev/null
}

# wait_for SECONDS COMMAND...: retries the command until it succeeds. Fails on timeout.
wait_for() {
  local end=$((SECONDS + $1))
  shift
  until "$@"; do
    ((SECONDS < end)) || return 1
    sleep 0.1
  done
}

# responds PORT: succeeds if a server replies on the port, even with an error such as NOAUTH.
responds() {
  [[ $(call "$1" PING) == [+-]* ]]
}

# cluster_info PORT FIELD: prints one field of CLUSTER INFO.
cluster_info() {
  call "$1" CLUSTER INFO | tr -d '\r' | sed -n "s/^$2://p"
}

cluster_is_ok() {
  [[ $(cluster_info "$1" cluster_state) == ok ]]
}

# check_limits: raises the limit of open files as far as permitted.
check_limits() {
  ulimit -n "$(ulimit -Hn)" 2>/dev/null || true
}
