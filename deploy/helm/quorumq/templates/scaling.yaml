{{- $name := include "quorumq.name" . }}
{{- $scheme := include "quorumq.scheme" . }}
{{- $seen := dict }}
{{- range .Values.scaling }}
{{- $deployment := required "scaling: deployment is required" .deployment }}
{{- if hasKey $seen $deployment }}{{ fail (printf "scaling: %s has two entries; list its queues in one" $deployment) }}{{ end }}
{{- $_ := set $seen $deployment true }}
{{- $queue := required "scaling: queue is required" .queue }}
{{- $entry := . }}
{{- if not (or .tokenSecret $.Values.insecure) }}{{ fail "scaling: tokenSecret is required unless insecure is set" }}{{ end }}
{{- if and (eq $scheme "https") (eq $.Values.tls.clients "required") }}
{{- fail "scaling: KEDA authenticates with a token and no certificate; set tls.clients to optional" }}
{{- end }}
{{- $hasSecrets := or .tokenSecret (eq $scheme "https") }}
{{- if $hasSecrets }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ $deployment }}-queue
  namespace: {{ $.Release.Namespace | quote }}
spec:
  secretTargetRef:
    {{- with .tokenSecret }}
    - { parameter: token, name: {{ . | quote }}, key: token }
    {{- end }}
    {{- if eq $scheme "https" }}
    - { parameter: ca, name: {{ $.Values.tls.secretName | quote }}, key: ca.crt }
    {{- end }}
{{- end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $deployment }}
  namespace: {{ $.Release.Namespace | quote }}
spec:
  scaleTargetRef: { name: {{ $deployment }} }
  {{- /* `default` would replace 0. */}}
  minReplicaCount: {{ dig "minPods" 1 . | int }}
  maxReplicaCount: {{ dig "maxPods" 10 . | int }}
  triggers:
    {{- range kindIs "slice" $queue | ternary $queue (list $queue) }}
    - type: metrics-api
      metadata:
        # Returns zero counts for a queue that has not been used yet.
        url: "{{ $scheme }}://{{ $name }}.{{ $.Release.Namespace }}:8080/v1/queues/{{ urlquery . }}/stats"
        # Includes leased tasks, so that busy workers are not removed.
        valueLocation: demand
        targetValue: {{ dig "tasksPerPod" 100 $entry | int | quote }}
        {{- if $entry.tokenSecret }}
        authMode: bearer
        {{- end }}
      {{- if $hasSecrets }}
      authenticationRef: { name: {{ $deployment }}-queue }
      {{- end }}
    {{- end }}
{{- end }}
