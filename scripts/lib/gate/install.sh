# Installs what the steps of scripts/test need. Everything but apt packages goes into target/. Sourced after shell.sh.
# shellcheck shell=bash

tools=${target:?}/tools
PATH=$tools/debian-rclone/usr/bin:$PATH:$tools/bin:$tools/helm/bin:/usr/sbin

# install_subcommand NAME: installs cargo-NAME.
install_subcommand() {
  cargo "$1" --version >/dev/null 2>&1 && return
  # The prebuilt program saves several minutes.
  if conda_install "$tools/$1" "cargo-$1"; then
    ln -sf "../$1/bin/cargo-$1" "$tools/bin/"
  else
    cargo install --locked --root "$tools" "cargo-$1"
  fi
}

# Unpacks promtool instead of installing it, because its Debian 12 package also installs the Prometheus service.
install_promtool() {
  command -v promtool >/dev/null && return
  apt_unpack "$tools/prometheus" '?or(?exact-name(prometheus),?exact-name(promtool))'
  mv "$tools/prometheus/usr/bin/promtool" "$tools/bin/"
  rm -rf "$tools/prometheus"
}

install_pip() { python3 -m pip --version >/dev/null 2>&1 || apt_install python3-pip; }

install_redis() { apt_install redis-server redis-tools openssl procps; }

# Succeeds if power cuts can be simulated, which needs root, Btrfs and a loop device.
can_cut_power() { ((EUID == 0)) && grep -qw btrfs /proc/filesystems && losetup --find >/dev/null; }

# install_for STEP: installs the tools that the step needs.
install_for() {
  mkdir -p "$tools/bin"
  case $1 in
    lints)
      install_pip
      pip_install "$tools/linters" ruff==0.17.8 mypy==2.5.0
      scripts/lib/node-js
      ;;
    shell) command -v shellcheck >/dev/null || apt_install shellcheck ;;
    chart)
      install_pip
      install_promtool
      command -v helm >/dev/null || conda_install "$tools/helm" kubernetes-helm
      ;;
    epoll) install_for tests && install_for suite ;;
    deny) install_subcommand deny ;;
    quick)
      install_pip
      install_redis
      install_subcommand nextest
      scripts/check/newer-servers >/dev/null
      ;;
    tests | slow | epoll-smoke)
      install_for quick
      command -v chromium >/dev/null || apt_install chromium
      install_promtool
      # The tools run Debian's version, as in the image. That of Debian 12 cannot serve S3.
      [[ -d $tools/debian-rclone ]] || apt_unpack "$tools/debian-rclone" rclone
      [[ -x $tools/rclone/bin/rclone ]] || conda_install "$tools/rclone" rclone
      ln -sf ../rclone/bin/rclone "$tools/bin/rclone-server"
      scripts/check/stock-files >/dev/null
      ;;
    unstable) install_for sim && { command -v go >/dev/null || apt_install golang-go; } ;;
    sim | simulations | loom | asan)
      install_pip
      install_subcommand nextest
      ;;
    valkey) install_pip ;;
    search-suites)
      install_pip
      scripts/check/search-suites --install
      ;;
    api) scripts/check/api --install ;;
    instructions) command -v valgrind >/dev/null || apt_install valgrind ;;
    order*)
      install_pip
      scripts/check/newer-servers >/dev/null
      ;;
    fuzz) cargo fuzz --version >/dev/null 2>&1 || cargo install --locked --root "$tools" cargo-fuzz ;;
    interrupt*) apt_install iproute2 openssl ;;
    clients | group-clients)
      install_pip
      scripts/lib/node-js
      apt_install openssl
      ;;
    soak* | interop)
      install_pip
      install_redis
      apt_install iproute2
      if can_cut_power; then apt_install btrfs-progs; fi
      ;;
    network* | upgrade | containers)
      install_redis
      apt_install iproute2 nftables
      if [[ $1 == network-smoke ]]; then install_pip; fi
      if [[ $1 == upgrade ]]; then install_for sim; fi
      ;;
    suite* | cluster*)
      install_redis
      apt_install tcl dpkg-dev
      PYTHONPATH=scripts python3 -c 'from lib.suites.source import suite_folder; suite_folder()'
      ;;
  esac
}
