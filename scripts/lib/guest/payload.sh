# Collects the files that the guest finds in /check. Sourced after shell.sh.
# shellcheck shell=bash

# pack_payload PART ARCHIVE
pack_payload() {
  local payload=${work:?}/$1
  mkdir -p "$payload"
  cp "${root:?}"/scripts/lib/guest/inside/* "$payload/"
  "payload_$1"
  tar -cf "$2" -C "$payload" .
}

# copy_binary DIRECTORY: leaves out the debug information, which is slow to copy under emulation.
copy_binary() {
  apt_install binutils
  mkdir -p "$1"
  strip --strip-debug -o "$1/coreslot" "$(command -v "${node:?}")"
}

payload_memory() { copy_binary "$payload"; }

# scripts/package always compiles its own binary, so it runs in a copy of the source in which build_node returns ours.
payload_systemd() {
  local package=${CORESLOT_DEB:-} copy=$work/source tools=${cache:?}/../tools
  if [[ -z $package ]]; then
    copy_binary "$copy/target/release"
    git -C "$root" ls-files -z --cached --others --exclude-standard |
      tar -c -C "$root" --null --ignore-failed-read -T - | tar -x -C "$copy"
    echo 'build_node() { node=$root/target/release/coreslot; }' >>"$copy/scripts/lib/shell.sh"
    mkdir -p "$tools"
    ln -sfn "$tools" "$copy/target/tools"
    package=$(env -u CARGO_TARGET_DIR -u RUSTC_WORKSPACE_WRAPPER "$copy/scripts/package")
  fi
  [[ -f $package ]] || die "scripts/package did not print the path of a package"
  cp "$package" "$payload/coreslot.deb"
}

# The build context has the Dockerfile's last stage, after a build stage that only supplies the binary.
payload_docker() {
  local context=$payload/context version=2.40.1
  local compose=$cache/compose-$version
  if [[ ! -x $compose/bin/docker-compose ]]; then
    python3 -m pip --version >/dev/null 2>&1 || apt_install python3-pip
    conda_install "$compose" docker-compose=$version
  fi
  cp "$compose/bin/docker-compose" "$payload/"
  copy_binary "$context"
  cp -r "$root/tuning" "$context/"
  {
    printf 'FROM scratch AS build\nCOPY coreslot /source/target/release/\n'
    awk '/^FROM / {stage = ""} {stage = stage $0 "\n"} END {printf "%s", stage}' "$root/Dockerfile"
  } >"$context/Dockerfile"
}
