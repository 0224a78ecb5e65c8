# The image and tuning/compose.yaml under Docker.
# shellcheck shell=bash

export CORESLOT_PASSWORD='two words'
nodes=(node-{0..5})

compose() { timeout 120 ./docker-compose --progress plain --file context/tuning/compose.yaml "$@"; }

# state_of FIELD CONTAINER...
state_of() { docker inspect --format "{{.State.$1}}" "${@:2}" | xargs; }

# Lets this shell's clients follow redirects, which name the services.
publish_names() {
  sed -i /node-/d /etc/hosts
  docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}} {{.Name}}' coreslot-node-{0..5}-1 |
    sed -E 's,/coreslot-(.*)-1,\1,' >>/etc/hosts
}

# on_keys FORMAT REPLY: sends a command for each of 100 keys, and prints how many got the reply.
on_keys() { seq -f "$1" 100 | cli -c -h node-0 | grep -cx "$2"; }

# count_nodes PATTERN COMMAND...: prints how many nodes give a matching reply.
count_nodes() {
  local node
  for node in "${nodes[@]}"; do cli -h "$node" "${@:2}"; done | grep -c "$1"
}

build_image() {
  expect "Docker starts" '' systemctl start docker &&
    expect "the base image is imported" '^sha256:' docker import /root/base.tar debian:bookworm-slim &&
    expect "the image builds" 'Successfully tagged' docker build --network none --tag coreslot context
}

check_image() {
  local run=(docker run --detach --volume data:/data --publish 127.0.0.1:6379:6379)
  expect "a container starts with the seccomp profile" '' "${run[@]}" --name confined --health-interval 2s \
    --read-only --cap-drop ALL --security-opt seccomp=context/tuning/seccomp.json coreslot
  within 10 "the published port serves keys" '^OK$' cli set hello world
  expect "the node uses io_uring" '^io_uring$' info multiplexing_api
  expect "the node is PID 1" '^1$' info process_id
  expect "the node is not root" '^ *999$' ps -o uid= "$(state_of Pid confined)"
  within 15 "the health check passes" '^healthy$' state_of Health.Status confined
  expect "the container stops" '' docker stop confined
  expect "the node exits cleanly" '^0$' state_of ExitCode confined
  expect "a container starts with Docker's defaults" '' "${run[@]}" --name plain coreslot
  within 10 "the volume has kept the data" '^world$' cli get hello
  docker rm --force confined plain >/dev/null
}

# check_cluster WHEN
check_cluster() {
  publish_names
  within 20 "$1: the cluster is up on six nodes" '^6$' count_nodes cluster_state:ok cluster info
  within 20 "$1: three replicas are in sync" '^3$' count_nodes master_link_status:up info replication
  within 20 "$1: all containers are healthy" '^(healthy ?){6}$' state_of Health.Status coreslot-node-{0..5}-1
}

check_compose() {
  local service primary
  local -x REDISCLI_AUTH=$CORESLOT_PASSWORD
  # Compose would build the same image under each of these names.
  for service in "${nodes[@]}" create; do docker tag coreslot "coreslot-$service"; done
  expect "Compose starts the containers" '' compose up --detach --no-build --pull never || return
  expect "the cluster is created" '^0$' timeout 60 docker wait coreslot-create-1 || return
  check_cluster "at first"
  expect "keys are written" '^100$' on_keys 'set key:%g first' OK

  for primary in "${nodes[@]}"; do [[ $(cli -h "$primary" role) != master* ]] || break; done
  expect "a primary's container restarts" '' compose restart "$primary"
  check_cluster "after the restart"
  expect "its replica has taken over" '^slave$' cli -h "$primary" role
  expect "data survives the restart, and is writable" '^100$' on_keys 'getset key:%g second' first

  expect "Compose removes the containers" '' compose down
  expect "Compose starts new containers" '' compose up --detach --no-build --pull never || return
  expect "creating the cluster again is harmless" '^0$' timeout 60 docker wait coreslot-create-1
  check_cluster "in new containers"
  expect "data survives in the volumes" '^100$' on_keys 'get key:%g' second
}

docker --version
if build_image; then
  check_image
  check_compose
  ((${failures:?} == 0)) || compose logs --tail 30 | indent
fi
