# The guest's entry point: defines the helpers, and runs the checks in $PART.sh. Times are in the guest's slow seconds.
# shellcheck shell=bash
set -uo pipefail
export DEBIAN_FRONTEND=noninteractive SYSTEMD_PAGER='' SYSTEMD_COLORS=0 HOME=/root
failures=0

# within SECONDS WHAT PATTERN COMMAND...: repeats the command until it succeeds and prints a line that matches. Reports one result.
within() {
  local end=$((SECONDS + $1)) what=$2 pattern=$3 output
  shift 3
  until output=$("$@" 2>&1) && grep -qE -- "$pattern" <<<"${output//$'\r'/}"; do
    if ((SECONDS >= end)); then
      echo "BAD: $what"
      { echo "expected success and /$pattern/ from: $*" && tail -n 40 <<<"$output"; } | indent
      failures=$((failures + 1))
      return 1
    fi
    sleep 0.3
  done
  echo "good: $what"
}

# expect WHAT PATTERN COMMAND...: tries once. With an empty pattern, only the exit status counts.
expect() { within 0 "$@"; }

indent() { sed 's/^/    /'; }

cli() { timeout 30 redis-cli "$@"; }

# info FIELD
info() { cli info everything | tr -d '\r' | sed -n "s/^$1://p"; }

# property UNIT NAME
property() { systemctl show --value --property "$2" "$1"; }

# log_of UNIT [OPTION...]
log_of() { journalctl --output cat --unit "$@"; }

echo "Linux $(uname -r), $(nproc) CPUs"
expect "the guest has no network device" '^lo$' echo "$(cd /sys/class/net && echo *)"
# shellcheck source=/dev/null
source "./${PART:?}.sh" || echo "BAD: $PART.sh runs to its end"
((failures == 0)) || journalctl --lines 300 >/dev/console
echo finished
# Changing a terminal setting waits until the output is sent.
stty -F /dev/ttyS1 -echo
# An orderly shutdown would wait many minutes for processes that ignore SIGTERM, or for a hung Docker daemon.
systemctl poweroff --force --force
