# A three-node cluster that tolerates the loss of one node. HTTP on 8080, 8081, 8082 and gRPC on
# 9092, 9093, 9094, published on this machine's loopback only.
#
#   echo "QUORUMQ_RAFT_SECRET=$(openssl rand -hex 32)" > deploy/.env
#   docker compose -f deploy/compose.yaml up -d --build
#
# Every Compose command reads deploy/.env. The nodes authenticate each other with the secret.
# Clients need no token (`insecure`), because only this machine can reach the ports. For remote
# clients, set PRODUCER_AUTH_CONFIG and WORKER_AUTH_CONFIG to {"token": "…", "subject": "…"} (or
# mount a tokens file), and QUORUMQ_INSECURE=false. Also set PUBLIC_HOST to a name of this machine
# that those clients can resolve, and publish the ports on that address. compose.tls.yaml adds TLS.
#
# Node 1 bootstraps the cluster at its first start, once all three nodes are up. Later starts ignore
# the setting.
x-node: &node
  image: quorumq:local
  pull_policy: never
  init: true
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  # Longer than the node's 30 s graceful shutdown.
  stop_grace_period: 45s
  restart: unless-stopped

x-environment: &environment
  RAFT_ENABLED: "true"
  RAFT_BIND_ADDR: ":7000"
  RAFT_PEERS: n1=n1:7000,n2=n2:7000,n3=n3:7000
  RAFT_PEER_HTTP_ADDRS: n1=http://${PUBLIC_HOST:-127.0.0.1}:8080,n2=http://${PUBLIC_HOST:-127.0.0.1}:8081,n3=http://${PUBLIC_HOST:-127.0.0.1}:8082
  RAFT_PEER_GRPC_ADDRS: n1=${PUBLIC_HOST:-127.0.0.1}:9092,n2=${PUBLIC_HOST:-127.0.0.1}:9093,n3=${PUBLIC_HOST:-127.0.0.1}:9094
  QUORUMQ_RAFT_SECRET: ${QUORUMQ_RAFT_SECRET:?set it in deploy/.env, as shown at the top of this file}
  # Enough shards to spread over more nodes later. An existing cluster keeps its number.
  QUORUMQ_STORAGE_INITIAL_SHARDS: ${QUORUMQ_STORAGE_INITIAL_SHARDS:-12}
  QUORUMQ_REPLICAS: "3"
  # Forward instead of redirecting, because the addresses above work only from the host.
  QUORUMQ_ROUTING: forward
  # A node whose volume is lost or corrupt restores its data from the others.
  QUORUMQ_REJOIN: "true"
  QUORUMQ_INSECURE: ${QUORUMQ_INSECURE:-true}
  QUORUMQ_TLS: ${QUORUMQ_TLS:-off}
  PRODUCER_AUTH_CONFIG: ${PRODUCER_AUTH_CONFIG:-}
  WORKER_AUTH_CONFIG: ${WORKER_AUTH_CONFIG:-}

services:
  n1:
    <<: *node
    # All three nodes use the image that this service builds.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *environment
      RAFT_SELF_ID: n1
      RAFT_BOOTSTRAP: "true"
    ports:
      - "127.0.0.1:8080:8080"
      - "127.0.0.1:9092:9092"
    volumes:
      - data1:/data
  n2:
    <<: *node
    environment:
      <<: *environment
      RAFT_SELF_ID: n2
    ports:
      - "127.0.0.1:8081:8080"
      - "127.0.0.1:9093:9092"
    volumes:
      - data2:/data
  n3:
    <<: *node
    environment:
      <<: *environment
      RAFT_SELF_ID: n3
    ports:
      - "127.0.0.1:8082:8080"
      - "127.0.0.1:9094:9092"
    volumes:
      - data3:/data

volumes:
  data1:
  data2:
  data3:
