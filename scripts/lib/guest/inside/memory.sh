# A full sync stalls while all data is overwritten. The old values fit neither under the cgroup's limit nor in a spool, so the node
# must abort the transfer (docs/snapshots.md).
# A save fits in neither directory, and must fail cleanly. The save point is late, because writes are then rejected.
# shellcheck shell=bash

limit=$((300 << 20))
keys=175000

# write_all DIGIT: sets every key to 1000 of these digits, which is too short to be compressed.
write_all() {
  awk -v keys=$keys -v value="$(printf '%1000s' '' | tr ' ' "$1")" \
    'BEGIN {for (i = 0; i < keys; i++) printf "*3\r\n$3\r\nSET\r\n$6\r\n%06d\r\n$1000\r\n%s\r\n", i, value}' | cli --pipe
}

# count_keys DIGIT: prints how many keys have the value that write_all gives them.
count_keys() { seq -f %06g 0 $((keys - 1)) | xargs -n 5000 timeout 30 redis-cli mget | grep -cxF "$(printf '%1000s' '' | tr ' ' "$1")"; }

# stall_sync NAME REMEDY: runs a node in /mnt/NAME. This shell is the receiver, and is outside the node's cgroup.
stall_sync() {
  local name=$1 remedy=$2 cgroup=/sys/fs/cgroup/system.slice/$1.service
  systemd-run --quiet --unit "$name" -p MemoryMax=$limit -p MemorySwapMax=0 /check/coreslot --dir "/mnt/$name" --save 3600 1
  within 10 "$name: the node starts" '^PONG$' cli ping
  expect "$name: the cgroup has the limit" "^$limit$" cat "$cgroup/memory.max"
  expect "$name: the data is written" "^errors: 0, replies: $keys$" write_all 1
  expect "$name: it takes 55% to 65% of the limit" '^(5[5-9]|6[0-5])$' expr "$(info used_memory)" '*' 100 / $limit

  exec 3<>/dev/tcp/127.0.0.1/6379
  printf 'REPLCONF capa eof capa psync2\r\n' >&3
  read -r -t 10 <&3
  printf 'PSYNC ? -1\r\n' >&3
  expect "$name: a full sync starts" FULLRESYNC timeout 20 grep -a -m1 -o FULLRESYNC <&3
  sleep 1
  expect "$name: the sync stalls" 'state=(wait_bgsave|send_bulk)' info slave0
  expect "$name: all data is overwritten" "^errors: 0, replies: $keys$" write_all 2
  within 5 "$name: the log says what to change" "A snapshot transfer was aborted.*$remedy" log_of "$name"
  expect "$name: the receiver is disconnected" '^0$' info connected_slaves
  expect "$name: every key has its new value" "^$keys$" count_keys 2
  within 5 "$name: the old values are freed" '^0$' info mem_snapshot
  cli bgsave >/dev/null
  within 20 "$name: a save fails" '^err$' info rdb_last_bgsave_status
  expect "$name: the log says why" "tmpfs takes memory|No space left" log_of "$name"
  expect "$name: there is no OOM kill" '^oom_kill 0$' cat "$cgroup/memory.events"
  exec 3>&-

  { log_of "$name" && awk '{print "peak memory: " int($1 / 2^20) " MiB"}' "$cgroup/memory.peak"; } | indent
  cli shutdown nosave
  systemctl stop "$name" 2>/dev/null || true # systemd may have removed the unit already
}

mkdir /mnt/{tmpfs,full-disk}
expect "tmpfs: it is mounted" '' mount -t tmpfs tmpfs /mnt/tmpfs
stall_sync tmpfs "Put 'dir' on a disk"

modprobe loop && mkfs.ext4 -q -m 0 /root/small.img 16M >/dev/null && mount -o loop /root/small.img /mnt/full-disk
expect "full-disk: it has no space" 'No space left' sh -c '! head -c 20M /dev/zero >/mnt/full-disk/filler'
stall_sync full-disk "free space of the disk of 'dir'"
