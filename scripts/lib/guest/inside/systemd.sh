# The Debian package under systemd. CPUs 2n and 2n+1 are SMT siblings, and the NUMA nodes have CPUs 0-7 and 8-15.
# To add checks, write a function and call it at the end of this file. Between the first and the last call, the service is running.
# shellcheck shell=bash

config=/etc/coreslot/coreslot.conf

main_pid() { property coreslot MainPID; }

# cpus_of PATTERN: prints the sorted CPU affinities of the threads whose names match. The main thread counts as `bus`.
cpus_of() {
  awk -v pattern="^($1)$" '
    {field[$1] = $2}
    $1 == "Cpus_allowed_list:" && (field["Pid:"] == field["Tgid:"] ? "bus" : field["Name:"]) ~ pattern {print $2}
  ' "/proc/$(main_pid)"/task/*/status | sort -n | xargs
}

count_rings() { find "/proc/$(main_pid)/fd" -lname '*io_uring*' | wc -l; }

# write_keys VALUE and count_keys VALUE use enough keys to reach every core.
write_keys() { seq -f "key:%g $1" 1000 | xargs timeout 30 redis-cli mset; }
count_keys() { seq -f key:%g 1000 | xargs timeout 30 redis-cli mget | grep -cx "$1"; }

check_install() {
  expect "the guest has SMT and two NUMA nodes" '^0-1 0-7 8-15$' \
    paste -d ' ' /sys/devices/system/{cpu/cpu0/topology/thread_siblings_list,node/node*/cpulist}
  expect "the package installs" 'Setting up coreslot' dpkg -i coreslot.deb
  expect "the service is enabled" '^enabled$' systemctl is-enabled coreslot
  expect "the service runs" '^active$' systemctl is-active coreslot
  expect "the node runs as its own user" '^coreslot$' ps -o user= "$(main_pid)"
  expect "the node has a seccomp filter" '^Seccomp:.2$' cat "/proc/$(main_pid)/status"
  expect "the endpoint answers" '^ok$' curl -sS -m 10 127.0.0.1:9121/healthz
  expect "the node uses io_uring" '^io_uring$' info multiplexing_api
  expect "it has a ring for each core" '' test "$(count_rings)" -ge 16
}

check_pinning() {
  local all_cpus
  all_cpus=$(seq -s ' ' 0 15)
  expect "15 data cores are pinned" '^([0-9]+ ){14}[0-9]+$' cpus_of 'data-[0-9]+'
  expect "the bus core has the remaining CPU" "^$all_cpus$" cpus_of 'data-[0-9]+|bus'
  expect "physical cores come before their siblings" '^0 2 4 6 8 10 12 14$' cpus_of 'data-[0-7]'
  expect "taskset removes the pinning" 'new affinity list: 0-15' taskset --all-tasks --cpu-list --pid 0-15 "$(main_pid)"
  within 5 "the cores are pinned again" "^$all_cpus$" cpus_of 'data-[0-9]+|bus'
}

check_restarts() {
  expect "keys are written" '^OK$' write_keys first
  expect "the service restarts" '' systemctl restart coreslot
  expect "data survives a restart" '^1000$' count_keys first
  expect "the journal has no errors" '^-- No entries --$' journalctl --unit coreslot --priority err
  expect "keys are overwritten" '^OK$' write_keys second
  sleep 2 # A crash may lose about the last second of writes.
  systemctl kill --signal KILL --kill-whom main coreslot
  within 10 "systemd restarts the node after kill -9" '^1$' property coreslot NRestarts
  within 20 "data survives kill -9" '^1000$' count_keys second
  expect "the node still uses io_uring" '^io_uring$' info multiplexing_api
}

# megabytes_on NODE: prints the service's anonymous memory on a NUMA node.
megabytes_on() {
  awk -F '[ =]' -v node="$1" '$1 == "anon" {print int($(3 + 2 * node) / 2^20)}' \
    /sys/fs/cgroup/system.slice/coreslot.service/memory.numa_stat
}

is_data_on_node_1() { echo "$(megabytes_on 0) and $(megabytes_on 1) MiB" && (($(megabytes_on 0) < 32 && $(megabytes_on 1) >= 64)); }

check_numa() {
  cp $config /root/original.conf
  printf 'data-cores 2\ncpu-list 8,10\nbus-cpu 0\n' >>$config
  systemctl restart coreslot
  expect "cpu-list and bus-cpu apply" '^0 8 10$' cpus_of 'data-[0-9]+|bus'
  cli -n 1 eval "local value = ('x'):rep(16384) for key = 1, 4096 do redis.call('set', key, value) end" 0 >/dev/null
  expect "64 MiB of data is on its cores' NUMA node" '' is_data_on_node_1
  expect "an AOF rewrite starts" 'started' cli bgrewriteaof
  within 20 "the rewrite ends" '^0$' info aof_rewrite_in_progress
  systemctl restart coreslot
  expect "the data is on that NUMA node after a load" '' is_data_on_node_1
  cli -n 1 flushdb >/dev/null
  cat /root/original.conf >$config
  systemctl restart coreslot
}

check_backup() {
  local state=/var/lib/coreslot-backup
  expect "the backup units can be linked" '' systemctl link /usr/share/coreslot/coreslot-backup.*
  printf 'FOLDER=rclone://store/%s/series\nRCLONE_CONFIG_STORE_TYPE=local\n' $state | install -m 600 /dev/stdin /etc/default/coreslot-backup
  cli config set repl-diskless-sync-delay 0 >/dev/null
  expect "the backup service succeeds" '' systemctl start coreslot-backup || log_of coreslot-backup | indent
  expect "the backup is valid" 'with 1000 keys' coreslot check $state/series
  expect "other users cannot read it" '' test -z "$(find $state/series -type f -perm -o=r)"
  expect "other users can read its metrics" '^coreslot_backup_keys.* 1000$' runuser -u nobody cat $state/backup.prom
  expect "the timer can be enabled" '' systemctl enable --now coreslot-backup.timer
  expect "it is due at night" ' 03:' property coreslot-backup.timer NextElapseUSecRealtime
}

check_throttling() {
  systemctl set-property --runtime coreslot CPUQuota=20%
  systemctl restart coreslot
  timeout 3 redis-benchmark -q -t get -P 16 -n 100000000 >/dev/null
  within 5 "the flight recorder reports a CPU quota" 'ms cpu_throttling' cli latency doctor
  systemctl set-property --runtime coreslot CPUQuota=
}

check_removal() {
  expect "the package can be removed" 'Removing coreslot' dpkg --remove coreslot
  expect "the node has stopped" '' test -z "$(pgrep -x coreslot)"
  expect "removal keeps the configuration" '' test -f $config
  expect "a purge says where the data is" '/var/lib/coreslot was kept' dpkg --purge coreslot
  expect "a purge deletes the configuration" '' test ! -e $config
  expect "the package installs again" 'Setting up coreslot' dpkg -i coreslot.deb
  expect "data survives a purge" '^1000$' count_keys second
}

check_install
log_of coreslot | indent
check_pinning
check_restarts
check_numa
check_backup
check_throttling
check_removal
