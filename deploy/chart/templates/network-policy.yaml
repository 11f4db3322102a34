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
    {{- if .Values.networkPolicy.istioAmbient }}
    {{- /* The tunnel leads to every port, so a metrics port that is open to everyone does not open it. */}}
    {{- $listed := concat (.Values.networkPolicy.clients | default list) (.Values.networkPolicy.metrics | default list) }}
    - ports: [{port: 15008}]
      from: {{ prepend $listed (dict "podSelector" $release) | toJson }}
    {{- /* Istio gives the kubelet's probes these source addresses, which a network plugin may not take for the node's. */}}
    - ports: [{port: 2381}]
      from:
        - ipBlock: {cidr: 169.254.7.127/32}
        - ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}
    {{- end }}
{{- end }}
