#!/bin/bash
# Starts a node: start-node.sh DIRECTIVE... -- SETTING...
#
# Rendered manifests reach the StatefulSet unchecked, and an evicted pod gets its template at once. So the volume keeps the last
# settings that were valid. The keeper fails the same check, and replaces this pod once the values are corrected.
set -eu
trap exit TERM
umask o=

saved=/data/valid-settings
directives=()
while [[ $1 != -- ]]; do
  directives+=("$1")
  shift
done
settings=("${@:2}")

if CORESLOT_DIR=/dev/shm coreslot-entrypoint --check-config "${directives[@]}" "${settings[@]}" >/dev/null; then
  # A full disk must not keep the node from starting.
  { for setting in "${settings[@]}"; do printf '%s\0' "$setting"; done >$saved.new && sync $saved.new && mv $saved.new $saved; } || true
elif [[ -f $saved ]]; then
  echo "warning: starting with the last valid settings. Correct the chart's values." >&2
  mapfile -d '' settings <$saved
fi
exec coreslot-entrypoint --include=/etc/coreslot/node.conf "${directives[@]}" "${settings[@]}"
