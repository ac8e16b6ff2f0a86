{{- define "quorumq.name" -}}
{{- if contains "quorumq" .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-quorumq" .Release.Name | trunc 50 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- define "quorumq.selector" -}}
app.kubernetes.io/name: quorumq
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "quorumq.labels" -}}
{{ include "quorumq.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{- define "quorumq.secret" -}}
{{ .Values.existingSecret | default (include "quorumq.name" .) }}
{{- end }}

{{/* The scheme that clients use. It remains http while the nodes also accept plaintext. */}}
{{- define "quorumq.scheme" -}}
{{ and .Values.tls.secretName (eq .Values.tls.mode "auto") | empty | ternary "http" "https" }}
{{- end }}

{{/* All nodes as id=<before>host<after>. Takes a list: the root, the text before the host, the text after the host. */}}
{{- define "quorumq.nodes" -}}
{{- $root := index . 0 }}{{ $before := index . 1 }}{{ $after := index . 2 }}
{{- $name := include "quorumq.name" $root }}
{{- range $i := until (int $root.Values.replicas) }}
{{- if $i }},{{ end }}{{ $name }}-{{ $i }}={{ $before }}{{ $name }}-{{ $i }}.{{ $name }}-nodes{{ $after }}
{{- end }}
{{- end }}

{{/* The environment of the running pods as a map. It is empty without access to a cluster. */}}
{{- define "quorumq.runningSettings" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorumq.name" .) }}
{{- range (first .spec.template.spec.containers).env }}
{{ .name }}: {{ .value | default "" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The number of shards of the running pods; empty if it is unknown. */}}
{{- define "quorumq.runningShards" -}}
{{- $running := include "quorumq.runningSettings" . | fromYaml }}
{{- get $running "QUORUMQ_STORAGE_NUM_SHARDS" }}
{{- end }}

{{/* A shell expression for the token of the scale-down hook, which has only the role operator. */}}
{{- define "quorumq.operatorToken" -}}
$(printf 'operator token %s' "$QUORUMQ_RAFT_SECRET" | sha256sum | cut -c1-64)
{{- end }}

{{/* The scale-down hook must not match the selector of the nodes, or the services would route to it. */}}
{{- define "quorumq.hookSelector" -}}
app.kubernetes.io/name: quorumq-scale-down
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* The nodes' default environment, which the value `env` overrides. */}}
{{- define "quorumq.settings" -}}
METRICS_ADDR: ":9091"
RAFT_ENABLED: true
RAFT_BIND_ADDR: ":7000"
# A new pod asks the others to add it.
QUORUMQ_RAFT_AUTO_JOIN: true
{{- if .Values.tls.secretName }}
QUORUMQ_TLS: {{ .Values.tls.mode | quote }}
QUORUMQ_TLS_CLIENTS: {{ .Values.tls.clients | quote }}
QUORUMQ_TLS_CERT: /etc/quorumq-tls/tls.crt
QUORUMQ_TLS_KEY: /etc/quorumq-tls/tls.key
QUORUMQ_TLS_CA: /etc/quorumq-tls/ca.crt
{{- else if not (dig "QUORUMQ_TLS_CERT" "" (.Values.env | default dict)) }}
QUORUMQ_TLS: "off"
{{- end }}
{{- if .Values.insecure }}
QUORUMQ_INSECURE: true
{{- else }}
AUTH_TOKENS_FILE: /etc/quorumq/tokens.yaml
{{- end }}
{{- with .Values.shards | default (include "quorumq.runningShards" .) }}
QUORUMQ_STORAGE_NUM_SHARDS: {{ . }}
{{- else }}
QUORUMQ_STORAGE_INITIAL_SHARDS: 12
{{- end }}
QUORUMQ_REPLICAS: {{ .Values.replicasPerShard }}
# Any node forwards requests to the leader.
QUORUMQ_ROUTING: forward
# A pod whose volume is lost restores its data from the others.
QUORUMQ_REJOIN: true
{{- end }}
