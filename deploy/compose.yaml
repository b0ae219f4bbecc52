# Three nodes on this machine, by Docker Compose or Podman Compose. Clients reach them at localhost:7411 to 7413.
#
#   docker load -i kvdb-VERSION-image-ARCHITECTURE.tar
#   printf 'KVDB_CLUSTER_SECRET=%s\nKVDB_ADMIN_KEY=%s\n' "$(openssl rand -hex 32)" "$(openssl rand -hex 32)" >.env
#   docker compose -f compose.yaml up -d --wait
#   docker compose -f compose.yaml exec node1 kvdb bucket create --id shop --private

name: kvdb

x-node: &node
  image: kvdb:${KVDB_VERSION:-0.10.0}
  restart: unless-stopped
  # Time to hand over leadership and to answer open requests.
  stop_grace_period: 60s

x-environment: &environment
  KVDB_CLUSTER_SECRET: ${KVDB_CLUSTER_SECRET:?choose one, see the first lines of this file}
  KVDB_ADMIN_KEY: ${KVDB_ADMIN_KEY:?choose one, see the first lines of this file}
  KVDB_JOIN: node1:7401,node2:7401,node3:7401
  KVDB_DRAIN_SECONDS: "1"
  # A redirect would name localhost, which another container cannot reach.
  KVDB_SCRIPT_ROUTING: forward

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      KVDB_NODE_ID: "1"
      KVDB_ADVERTISE: http://localhost:7411
      KVDB_PEER_ADVERTISE: node1:7401
    ports: ["127.0.0.1:7411:7400"]
    volumes: ["data1:/var/lib/kvdb"]
  node2:
    <<: *node
    environment:
      <<: *environment
      KVDB_NODE_ID: "2"
      KVDB_ADVERTISE: http://localhost:7412
      KVDB_PEER_ADVERTISE: node2:7401
    ports: ["127.0.0.1:7412:7400"]
    volumes: ["data2:/var/lib/kvdb"]
  node3:
    <<: *node
    environment:
      <<: *environment
      KVDB_NODE_ID: "3"
      KVDB_ADVERTISE: http://localhost:7413
      KVDB_PEER_ADVERTISE: node3:7401
    ports: ["127.0.0.1:7413:7400"]
    volumes: ["data3:/var/lib/kvdb"]

volumes:
  data1:
  data2:
  data3:
