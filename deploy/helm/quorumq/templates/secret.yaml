{{- if not .Values.existingSecret }}
{{- if and (not .Values.tokens) (not .Values.insecure) }}
{{- fail "tokens: name who may use the queue, or existingSecret; or set insecure for a trial" }}
{{- end }}
{{- $known := lookup "v1" "Secret" .Release.Namespace (include "quorumq.name" .) }}
{{- $kept := dig "data" "raft-secret" "" ($known | default dict) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quorumq.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
type: Opaque
data:
  # made at the first installation, and kept by upgrades
  raft-secret: {{ $kept | default (randAlphaNum 64 | b64enc) }}
  tokens.yaml: {{ toYaml .Values.tokens | b64enc }}
{{- end }}
