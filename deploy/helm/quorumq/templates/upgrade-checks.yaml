{{- /* Rejects upgrades that would stop a running cluster. Renders nothing. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorumq.name" .) }}
  {{- $running := include "quorumq.runningSettings" $ | fromYaml }}
  {{- $shards := get $running "QUORUMQ_STORAGE_NUM_SHARDS" | default (get $running "QUORUMQ_STORAGE_INITIAL_SHARDS") }}
  {{- if and $.Values.shards $shards (ne (int $shards) (int $.Values.shards)) }}
    {{- fail (printf "shards: fixed at %s since the first start" $shards) }}
  {{- end }}
{{- end }}
