#!/usr/bin/env bash
# Tests deploy/compose.yaml with a real container engine: starts the three nodes, creates tasks through
# the ports of this machine, kills the leader's container, creates more tasks, checks that none was lost,
# and removes the cluster.
#
#   deploy/test-compose.sh            needs docker and docker compose (or docker-compose)
#   deploy/test-compose.sh secure     the same with TLS and tokens, on a network with IPv6
#
# Uses the image quorumq:local, and builds it if it does not exist.
set -euo pipefail
cd "$(dirname "$0")/.."

compose() {
  if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi
}
project=quorumq-test-$$
QUORUMQ_RAFT_SECRET=$(head -c 32 /dev/urandom | od -An -tx1 | tr -d ' \n')
export QUORUMQ_RAFT_SECRET
scratch=$(mktemp -d)
files=(-f deploy/compose.yaml)
run() { compose -p "$project" "${files[@]}" "$@"; }
finish() {
  code=$?
  if [ "$code" -ne 0 ]; then run logs --tail 30 || true; fi
  run down -v >/dev/null 2>&1 || true
  rm -rf "$scratch"
  exit "$code"
}
trap finish EXIT

if ! docker image inspect quorumq:local >/dev/null 2>&1; then
  docker build --network host -t quorumq:local -f deploy/Dockerfile .
fi

base=http://127.0.0.1
if [ "${1:-}" = secure ]; then
  base=https://127.0.0.1
  export CERTS_DIR=$scratch/certs CERTS_GROUP=$(id -g) CURL_CA_BUNDLE=$scratch/certs/ca.pem
  export QUORUMQ_INSECURE=false
  export PRODUCER_AUTH_CONFIG='{"token":"p'$QUORUMQ_RAFT_SECRET'","subject":"producer"}'
  export WORKER_AUTH_CONFIG='{"token":"w'$QUORUMQ_RAFT_SECRET'","subject":"worker"}'
  docker run --rm --user "$(id -u):$(id -g)" -v "$scratch:/out" quorumq:local certs --out /out/certs n1 n2 n3
  chmod g+rx "$CERTS_DIR" && chmod g+r "$CERTS_DIR"/n?-key.pem
  # The nodes reach each other at IPv6 addresses, and the published ports use IPv4.
  {
    echo 'networks: { default: { enable_ipv6: true, ipam: { config: [{ subnet: "fd00:7000::/64" }] } } }'
    echo 'services:'
    for n in 1 2 3; do
      echo "  n$n:"
      echo "    networks: { default: { ipv6_address: 'fd00:7000::1$n' } }"
      echo "    environment: { RAFT_PEERS: 'n1=[fd00:7000::11]:7000,n2=[fd00:7000::12]:7000,n3=[fd00:7000::13]:7000' }"
    done
  } >"$scratch/ipv6.yaml"
  files+=(-f deploy/compose.tls.yaml -f "$scratch/ipv6.yaml")
fi
producer="authorization: Bearer p$QUORUMQ_RAFT_SECRET"
worker="authorization: Bearer w$QUORUMQ_RAFT_SECRET"
run up -d --no-build

wait_for() { # wait_for <seconds> <what> <command ...>
  local until=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    if [ "$SECONDS" -ge "$until" ]; then echo "not in time: $what"; return 1; fi
    sleep 0.2
  done
}
ready() { curl -fsS -m 2 "$base:$1/readyz"; }
for port in 8080 8081 8082; do wait_for 60 "port $port is ready" ready "$port"; done
healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$(run ps -q "$1")")" = healthy ]; }
for node in n1 n2 n3; do wait_for 60 "$node is healthy" healthy "$node"; done

create() { # create <port> <key>: works through any node
  # A new cluster spreads its leaders, and asks for a retry of the requests that meet a transfer.
  curl -fsS -m 5 --retry 2 -L -X POST "$base:$1/v1/tasks" -H "$producer" -H 'content-type: application/json' \
    -d "{\"queue\":\"compose\",\"payload\":\"$2\",\"idempotencyKey\":\"$2\"}"
}
for i in $(seq 1 60); do create $((8080 + i % 3)) "before-$i" >/dev/null; done

leader=$(curl -fsS -H "$producer" "$base:8080/v1/cluster/nodes" | sed -E 's/.*"leader":"([^"]*)".*/\1/')
echo "the leader is $leader: killing its container"
run kill -s SIGKILL "$leader"
ports=()
for n in 1 2 3; do [ "n$n" = "$leader" ] || ports+=($((8079 + n))); done
has_leaders() { # has_leaders <port>: whether that node knows a running leader of every shard
  local status
  status=$(curl -fsS -m 2 -H "$producer" "$base:$1/v1/raft/status") &&
    ! grep -qE "\"leaderId\":\"($leader)?\"" <<<"$status"
}
for port in "${ports[@]}"; do wait_for 20 "other nodes lead" has_leaders "$port"; done
create "${ports[0]}" after-0 >/dev/null
for i in $(seq 1 60); do create "${ports[$((i % 2))]}" "after-$i" >/dev/null; done

claimed=0
while :; do
  status=$(curl -sS -m 10 -L -o "$scratch/claim" -w '%{http_code}' -X POST \
    "$base:${ports[0]}/v1/tasks/claim/bulk" -H "$worker" -H 'content-type: application/json' \
    -d '{"count":100,"queues":["compose"]}')
  [ "$status" = 200 ] || break
  claimed=$((claimed + $(grep -o '"leaseToken"' "$scratch/claim" | wc -l)))
done
if [ "$claimed" -ne 121 ]; then
  echo "121 tasks were acknowledged, $claimed were delivered"
  exit 1
fi
run start "$leader"
wait_for 60 "the killed node is ready again" ready $((8079 + ${leader#n}))
echo "1 passed, 0 failed"
