# Installs QEMU and boots the guest. Sourced after shell.sh.
# shellcheck shell=bash

# The guest's clock runs this many times slower than the host's. Otherwise, idle timers would starve the emulated CPUs.
slowdown=8

# use_qemu DIRECTORY: prefers the programs and libraries that are unpacked there.
use_qemu() { export PATH=$1/usr/bin:$PATH LD_LIBRARY_PATH=$1/usr/lib/x86_64-linux-gnu:$1/lib/x86_64-linux-gnu; }

# install_qemu DIRECTORY: unpacks QEMU and its missing dependencies. Installing them could remove a backported qemu-utils.
install_qemu() {
  local packages
  (use_qemu "$1" && qemu-system-x86_64 --version) >/dev/null 2>&1 && return
  apt-get update -qq || true # an unrelated source may be unreachable
  mapfile -t packages < <(apt-get install --simulate --no-install-recommends qemu-system-x86 | awk '$1 == "Inst" {print $2}')
  apt_unpack "$1" qemu-system-x86 qemu-system-data seabios "${packages[@]}"
}

# boot PART ARCHIVE: runs the archive's main.sh in the guest and prints its output. Changes to the disks are discarded.
boot() (
  machine=(-smp 2)
  [[ $1 != systemd ]] || machine=(
    -smp '16,sockets=2,cores=4,threads=2'
    -object 'memory-backend-ram,id=a,size=1G' -numa 'node,memdev=a,cpus=0-7'
    -object 'memory-backend-ram,id=b,size=1G' -numa 'node,memdev=b,cpus=8-15'
  )
  megahertz=$(awk '/^cpu MHz/ {print int($4); exit}' /proc/cpuinfo)
  kernel=(console=ttyS0 quiet panic=-1 mitigations=off nowatchdog cryptomgr.notests)
  kernel+=(tsc=reliable "tsc_early_khz=$((megahertz * 1000 * slowdown))" pmtmr=0 nohpet clocksource=tsc no_timer_check)
  kernel+=(systemd.unit=check.service "systemd.setenv=PART=$1")
  use_qemu "${cache:?}/qemu"
  TMPDIR=${work:?} exec timeout --verbose --foreground --kill-after=10 "${GUEST_TIMEOUT:-3600}" qemu-system-x86_64 \
    -L "$cache/qemu/usr/share/qemu" -L "$cache/qemu/usr/share/seabios" \
    -nodefaults -nic none -display none -no-reboot -accel tcg,thread=multi -cpu Westmere -m 2G "${machine[@]}" \
    -snapshot -drive "file=$cache/image/disk.img,format=raw,if=virtio" -drive "file=$2,format=raw,if=virtio" \
    -serial "file:$cache/$1.console" -serial file:/dev/stdout \
    -kernel "$cache/image/vmlinuz" -initrd "$cache/image/initrd" -append "${kernel[*]}" </dev/null
)
