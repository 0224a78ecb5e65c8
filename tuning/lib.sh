# Helpers sourced by apply, undo and show. Every setting is a value in a /proc or /sys file, so all are read and written in the
# same way, and a change is reverted by writing the saved value back.
# shellcheck shell=bash

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck disable=SC2034 # used by the scripts that source this file
# The file of saved values: one FILE <tab> VALUE line per setting, in the order they were changed.
state=${CORESLOT_TUNING_STATE:-/var/lib/coreslot/tuning.state}

die() {
  echo "${0##*/}: $*" >&2
  exit 1
}

help_of() {
  awk 'NR > 1 && !/^#/ {exit} NR > 1 {sub(/^# ?/, ""); print}' "$1"
}

# Prints a setting's value in the form that can be written back, such as madvise for "always [madvise] never".
value_of() {
  local text
  text=$(tr '\t' ' ' <"$1" 2>/dev/null) || return 1
  [[ $text =~ \[([^]]+)\] ]] && text=${BASH_REMATCH[1]}
  echo "$text"
}

# meets NOW WANTED: succeeds if the current value satisfies the wanted one. "at least N" also accepts larger values.
meets() {
  if [[ $2 == 'at least '* ]]; then
    [[ $1 =~ ^[0-9]+$ ]] && (($1 >= ${2#at least }))
  else
    [[ $1 == "$2" ]]
  fi
}

# Prints a profile's settings as FILE <tab> VALUE <tab> REASON lines. Expands globs and omits missing files.
settings_of() {
  local file value reason found
  [[ -r $here/profiles/$1.conf ]] ||
    die "unknown profile $1: choose from $(cd "$here/profiles" && echo *.conf | sed 's/\.conf//g')"
  while IFS='|' read -r file value reason; do
    file=${file%% } && value=${value# } && value=${value% }
    case $file in
      '' | '#'*) ;;
      'include '*) settings_of "${file#include }" ;;
      *)
        # shellcheck disable=SC2086 # the glob must expand
        for found in $file; do
          [[ ! -e $found ]] || printf '%s\t%s\t%s\n' "$found" "$value" "${reason# }"
        done
        ;;
    esac
  done <"$here/profiles/$1.conf"
}

# Prints the settings that move interrupts to the CPUs in $1, as FILE <tab> VALUE <tab> REASON lines.
interrupts_onto() {
  local file
  for file in /proc/irq/[0-9]*/smp_affinity_list; do
    [[ ! -e $file ]] || printf '%s\t%s\t%s\n' "$file" "$1" "keeps interrupts off the data cores"
  done
}

# Prints the settings that distribute the interrupts of network interface $1 round-robin over the CPUs in $2.
queues_onto() {
  local device=/sys/class/net/$1/device list number turn=0
  # With virtio, the interrupts belong to the parent device.
  [[ -d $device/msi_irqs ]] || device+=/..
  [[ -d $device/msi_irqs ]] || die "--queues $1: not an interface with MSI interrupts; list interfaces with ip link"
  mapfile -t list < <(cpus_in "$2")
  for number in $(find "$device/msi_irqs/" -type f -printf '%f\n' | sort -n); do
    printf '%s\t%s\t%s\n' "/proc/irq/$number/smp_affinity_list" "${list[turn++ % ${#list[@]}]}" "all data cores share the work of $1"
  done
}

# Expands the CPU list $1 (such as 2,4-7) to one CPU per line.
cpus_in() {
  local part
  for part in ${1//,/ }; do seq "${part%-*}" "${part#*-}"; done
}

# Prints a comma-separated list of the CPUs that are not in the list $1.
cpus_but() {
  seq 0 $(($(nproc --all) - 1)) | { grep -vxFf <(cpus_in "$1") || true; } | paste -sd,
}
