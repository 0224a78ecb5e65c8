# Builds the guest's kernel, initrd and root disk. They contain nothing of coreslot, and are rebuilt only when this file changes.
# Sourced after shell.sh.
# shellcheck shell=bash

# build_image DIRECTORY: creates vmlinuz, initrd and disk.img, unless they are current.
build_image() {
  local image=$1 tree=$1/tree recipe
  recipe=$(sha256sum <"${BASH_SOURCE[0]}")
  [[ $(cat "$image/recipe" 2>/dev/null) != "$recipe" ]] || return 0
  apt_install debootstrap debian-archive-keyring e2fsprogs
  rm -rf --one-file-system "$image"
  mkdir -p "$image"
  echo "building the guest; the log is $image/log"
  {
    install_debian
    install_kernel
    install_launcher
    mkfs.ext4 -q -d "$tree" "$image/disk.img" 4G
  } >"$image/log" 2>&1
  rm -rf --one-file-system "$tree"
  echo "$recipe" >"$image/recipe"
}

in_tree() { DEBIAN_FRONTEND=noninteractive LC_ALL=C chroot "$tree" "$@"; }

install_debian() {
  # The namespace keeps an interrupted run from leaving mounts behind.
  unshare --mount debootstrap --variant=minbase --include=libssl3,rclone,ca-certificates bookworm "$tree"
  in_tree apt-get clean
  # The substitute for debian:bookworm-slim. Without apt sources, the Dockerfile's `apt-get update` needs no network.
  tar -cf "$image/base.tar" -C "$tree" --exclude=./etc/apt/sources.list --exclude='./var/lib/apt/lists/*' \
    --exclude=./usr/share/{doc,info,locale,man} .
  mv "$image/base.tar" "$tree/root/"
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$tree/usr/sbin/policy-rc.d"
  in_tree apt-get install --yes --no-install-recommends -oDPkg::Options::=--force-unsafe-io \
    systemd systemd-sysv dbus kmod procps adduser redis-tools curl busybox-static docker.io iptables apparmor
  rm "$tree/usr/sbin/policy-rc.d"
  in_tree apt-get clean
  echo guest >"$tree/etc/hostname"
  echo '127.0.0.1 localhost guest' >"$tree/etc/hosts"
}

# Unpacks the kernel instead of installing it, which would build a large initrd that is slow to boot under emulation.
install_kernel() {
  local package version module initrd=$tree/tmp/initrd
  package=$(in_tree apt-cache depends linux-image-amd64 | awk '/Depends:/ {print $2}')
  version=${package#linux-image-}
  in_tree sh -c "cd /tmp && apt-get download $package && dpkg-deb -x $package*.deb kernel"
  mv "$tree/tmp/kernel/boot/vmlinuz-$version" "$image/vmlinuz"
  mv "$tree/tmp/kernel/lib/modules" "$tree/usr/lib/"
  in_tree depmod "$version"
  mkdir -p "$initrd"/{dev,root}
  cp "$tree/usr/bin/busybox" "$initrd/"
  {
    echo '#!/busybox sh'
    for module in $(in_tree modprobe -S "$version" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 |
      awk '$1 == "insmod" && !seen[$2]++ {print $2}'); do
      cp "$tree$module" "$initrd/"
      echo "/busybox insmod /${module##*/}"
    done
    echo '/busybox mount -t devtmpfs dev /dev && /busybox mount -t ext4 /dev/vda /root && exec /busybox switch_root /root /sbin/init'
  } >"$initrd/init"
  chmod +x "$initrd/init"
  in_tree sh -c 'cd /tmp/initrd && find . | busybox cpio -o -H newc' >"$image/initrd"
  rm -rf "$tree"/tmp/* "$tree"/var/lib/apt/lists/* "$tree/etc/apt/sources.list"
  : >"$tree/etc/resolv.conf"
}

# The guest boots into this unit, so that no other service starts. It runs the tar archive on the second disk.
install_launcher() {
  cat >"$tree/etc/systemd/system/check.service" <<'END'
[Unit]
Wants=dbus.service
After=dbus.service
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
ExecStart=/bin/sh -c 'exec >/dev/ttyS1 2>&1; mkdir /check && cd /check && tar -xf /dev/vdb && exec bash main.sh'
END
}
