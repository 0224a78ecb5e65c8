# Three primaries and three replicas on one Docker network.
#
#   export CORESLOT_PASSWORD=...
#   docker compose -f tuning/compose.yaml up --detach
#
# Clients must be on the network coreslot_default, because they are redirected to node-0 ... node-5.
name: coreslot

x-container: &container
  build: ..
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    # For the temporary files of backup, restore and import, because /tmp is read-only.
    TMPDIR: /data
    REDISCLI_AUTH: ${CORESLOT_PASSWORD:?set CORESLOT_PASSWORD to the password for clients and replicas}

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 1m
  entrypoint:
    - sh
    - -c
    - >-
      umask o= && exec coreslot --cluster-enabled yes --appendonly yes --data-cores 1
      --cluster-announce-hostname "$$0" --cluster-preferred-endpoint-type hostname
      --shutdown-on-sigterm failover --http-port 9121 --http-bind "* -::*"
      --requirepass "$$REDISCLI_AUTH" --masterauth "$$REDISCLI_AUTH"
  healthcheck:
    test: [CMD, bash, -c, 'exec 3<>/dev/tcp/127.0.0.1/9121 && printf "GET /readyz HTTP/1.0\r\n\r\n" >&3 && grep -q " 200 " <&3']
    interval: 2s
    start_period: 1m

services:
  node-0: {<<: *node, command: [node-0], volumes: ["node-0:/data"]}
  node-1: {<<: *node, command: [node-1], volumes: ["node-1:/data"]}
  node-2: {<<: *node, command: [node-2], volumes: ["node-2:/data"]}
  node-3: {<<: *node, command: [node-3], volumes: ["node-3:/data"]}
  node-4: {<<: *node, command: [node-4], volumes: ["node-4:/data"]}
  node-5: {<<: *node, command: [node-5], volumes: ["node-5:/data"]}
  create:
    <<: *container
    entrypoint: [coreslot, cluster, create, --replicas=1, --wait=120]
    command: ["node-0:6379", "node-1:6379", "node-2:6379", "node-3:6379", "node-4:6379", "node-5:6379"]
    healthcheck: {disable: true}

volumes:
  node-0:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
