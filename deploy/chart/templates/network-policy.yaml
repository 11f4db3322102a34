{{- if (.Values.networkPolicy).enabled }}
{{- $members := dict "matchLabels" (include "trimaran.memberLabels" . | fromYaml) }}
{{- $release := dict "matchLabels" (include "trimaran.releaseLabels" . | fromYaml) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "trimaran.name" . }}
  labels:
    {{- include "trimaran.labels" . | nindent 4 }}
spec:
  podSelector: {{ toJson $members }}
  policyTypes: [Ingress]
  {{- /* A rule with an empty `from` admits everyone. Probes need no rule: a pod's own node is always admitted. */}}
  ingress:
    - ports: [{port: 2379}]
      from: {{ prepend (.Values.networkPolicy.clients | default list) (dict "podSelector" $release) | toJson }}
    {{- if eq .Values.backend "raft" }}
    - ports: [{port: 2380}]
      from: [{podSelector: {{ toJson $members }}}]
    {{- end }}
    {{- if .Values.networkPolicy.metrics }}
    - ports: [{port: 2381}]
      from: {{ toJson .Values.networkPolicy.metrics }}
    {{- else if not (kindIs "slice" .Values.networkPolicy.metrics) }}
    - ports: [{port: 2381}]
    {{- end }}
{{- end }}
