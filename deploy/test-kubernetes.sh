#!/usr/bin/env bash
# Tests the chart and the manifest on the current kubectl context. A client in another namespace
# creates tasks during upgrades and failures. No acknowledged task may be lost.
#
#   deploy/test-kubernetes.sh [chart] [mishaps] [template] [manifest]   needs kubectl and helm; all parts by default
#
# The cluster needs the image $IMAGE (default quorumq:local) and a default storage class. One
# machine is enough. The script creates two namespaces, and removes them afterward.
set -euo pipefail
cd "$(dirname "$0")"

random() { head -c "$1" /dev/urandom | od -An -tx1 | tr -d ' \n'; }
image=${IMAGE:-quorumq:local}
servers=quorumq-test-$(random 3)
clients=$servers-clients
token=$(random 32)
entry="{token: $token, subject: trial, roles: [producer, worker, admin, operator]}"
tokens="[$entry]"
passed=0

kube() { kubectl -n "$servers" "$@"; }
client() { kubectl -n "$clients" "$@"; }
quorumq() { client exec load -- quorumq "$@"; }
fail() { echo "failed: $1" >&2; exit 1; }
finish() {
  code=$?
  if [ "$code" -ne 0 ]; then
    kube get pods >&2 || true
    kube logs -l app.kubernetes.io/name=quorumq --prefix --tail 10 >&2 || true
  fi
  kubectl delete namespace "$servers" "$clients" --wait=false || true
  exit "$code"
}

chart() { # chart <command of helm> <flags ...>
  helm -n "$servers" "$1" quorumq helm/quorumq -f - "${@:2}" <<VALUES
image: { repository: "${image%:*}", tag: "${image##*:}" }
shareMachines: true
minReadySeconds: 2
resources: { requests: { cpu: 100m } }
storage: { size: 1Gi }
tokens: $tokens
VALUES
}

wait_for() { # wait_for <command ...>
  local until=$((SECONDS + 180)) output
  until output=$("$@" 2>&1); do
    [ "$SECONDS" -lt "$until" ] || fail "$*: $output"
    sleep 2
  done
}

refused() { # refused <text of the error> <command ...>
  local output
  if output=$("${@:2}" 2>&1); then fail "expected an error containing: $1"; fi
  [[ $output == *"$1"* ]] || fail "$output"
}

rolled_out() { kube rollout status statefulset/quorumq --timeout 10m; }
creates_go_on() { [[ $(client logs load --since 1s) == *acknowledged* ]]; }
has_members() { [ "$(quorumq member list | grep -c '^quorumq-')" = "$1" ]; }

held() { # held <what> [members]: waits for a healthy cluster, and prints what the client saw since the last call
  rolled_out
  wait_for has_members "${2:-3}"
  wait_for quorumq placement wait --wait 2m
  kube wait pods --all --for condition=Ready --timeout 3m
  wait_for creates_go_on
  local log
  log=$(client logs load | tail -n "+$((lines + 1))")
  lines=$((lines + $(wc -l <<<"$log")))
  if [ -z "${may_stop:-}" ] && grep failed <<<"$log" >&2; then fail "$1"; fi
  echo "ok: $1; slowest create: $(sort -n <<<"$log" | tail -1 | cut -c-60)" >&3
  passed=$((passed + 1))
}

start_load() {
  rolled_out
  lines=0
  client run load --image "$image" --restart Never --env "QUORUMQ_TOKEN=$token" \
    --env "GRPC_ADDRESS=quorumq.$servers:9092" --env "QUORUMQ_URL=http://quorumq.$servers:8080" \
    --command -- node --input-type=module -e "$(cat test-kubernetes-load.mjs)"
  client wait pod/load --for condition=Ready --timeout 3m
}

count_and_clear() {
  client exec load -- touch /tmp/end
  client wait pod/load --for 'jsonpath={.status.phase}=Succeeded' --timeout 3m
  local count
  count=$(client logs load --tail 1)
  [[ $count == [1-9]*" tasks, 0 lost" ]] || fail "$count"
  echo "$count" >&3
  client delete pod load
  kube delete statefulset,configmap,service,pdb,networkpolicy,secret,pvc --all
}

lose_volume() {
  kube delete pvc "data-$1" --wait=false
  kube delete pod "$1"
  held "$1 loses its volume"
}

evict() {
  kubectl create --raw "/api/v1/namespaces/$servers/pods/$1/eviction" -f - \
    <<<"{\"apiVersion\":\"policy/v1\",\"kind\":\"Eviction\",\"metadata\":{\"name\":\"$1\"}}"
}

try_chart() {
  local revoked secret notes
  revoked=$(random 32)
  notes=$(tokens="[$entry, {token: $revoked, subject: old, roles: [operator]}]" chart install | grep kubectl)
  start_load
  QUORUMQ_TOKEN=$revoked wait_for bash -c "$notes"
  quorumq member list --url "$(quorumq status | grep -o 'http://quorumq-1[^ ]*')"
  held "install, the command of the notes, an advertised address"

  refused "shards: fixed" chart upgrade --set shards=2
  refused "raftSecret: running nodes" chart upgrade --set "raftSecret=$token"
  chart upgrade
  held "upgrade that revokes a token"
  QUORUMQ_TOKEN=$revoked refused unauthenticated bash -c "$notes"

  kube delete pod "$(quorumq status | awk '$1 == "0" { print $2 }')"
  held "the leader's pod is deleted"
  lose_volume quorumq-0
  lose_volume quorumq-2

  wait_for evict quorumq-1
  refused "disruption budget" evict quorumq-2
  kube wait pod/quorumq-1 --for delete --timeout 3m
  held "one eviction, and no second one"

  chart upgrade --wait --set replicas=6
  held "three pods to six" 6
  chart upgrade --wait
  held "six pods to three"
  chart upgrade --wait --set replicas=6
  held "three pods to six, with the volumes that were left over" 6
  helm -n "$servers" rollback quorumq --wait
  held "a rollback to three pods"

  secret=$(kube get secret quorumq -o 'jsonpath={.data.raft-secret}' | base64 -d)
  chart upgrade --set "raftSecret=$(random 32),env.QUORUMQ_RAFT_PREVIOUS_SECRET=$secret"
  held "a new secret"

  helm -n "$servers" uninstall quorumq --cascade foreground --wait
  chart install --set env.QUORUMQ_ROUTING=redirect
  may_stop=true held "uninstall, and install over the kept volumes"
  count_and_clear
}

try_mishaps() {
  chart install --set replicas=1
  start_load
  chart upgrade
  held "one node to three"

  chart upgrade --set env.QUORUMQ_ROUTING=nonsense
  wait_for kube logs quorumq-2 --previous
  helm -n "$servers" rollback quorumq
  held "an upgrade with an invalid setting is rolled back"

  kube delete pod quorumq-0 quorumq-1
  may_stop=true held "two pods are deleted at once"
  kube scale statefulset/quorumq --replicas 0
  kube wait pods --all --for delete --timeout 3m
  kube scale statefulset/quorumq --replicas 3
  may_stop=true held "scaled to zero and back"
  count_and_clear
}

try_template() {
  chart template --no-hooks --set "raftSecret=$token" | kubectl apply -f -
  start_load
  chart template --no-hooks --set "raftSecret=$token" | kubectl apply -f -
  kube delete pod quorumq-1
  held "helm template is applied twice, and a pod restarts"
  count_and_clear
}

try_manifest() {
  kube create secret generic quorumq --from-literal "raft-secret=$(random 32)" --from-literal "tokens.yaml=$tokens"
  # No machine has the label "none", so the pods may share one.
  sed -e "s|quorumq:local|$image|" -e 's|kubernetes.io/hostname|none|' -e 's|cpu: "1"|cpu: 100m|' \
    kubernetes/quorumq.yaml | kube apply -f -
  start_load
  quorumq member list --url "$(quorumq status | grep -o 'http://quorumq-1[^ ]*')"
  kube rollout restart statefulset/quorumq
  held "the manifest, and a rolling restart"
  lose_volume quorumq-0
  count_and_clear
}

# Results go to descriptor 3; the tools' own output is dropped.
exec 3>&1 >/dev/null
kubectl create namespace "$servers"
trap finish EXIT
kubectl create namespace "$clients"
kubectl label namespace "$servers" pod-security.kubernetes.io/enforce=restricted
[ "$#" -gt 0 ] || set -- chart mishaps template manifest
for part in "$@"; do "try_$part"; done
echo "$passed passed, 0 failed" >&3
