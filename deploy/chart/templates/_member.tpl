{{/* The pod template of the StatefulSet and of the Deployment. */}}
{{- define "trimaran.member" -}}
{{- $raft := eq .Values.backend "raft" -}}
{{- $secrets := dict "client-tls" .Values.tls.client.secretName "peer-tls" (ternary .Values.tls.peer.secretName "" $raft) "encryption" .Values.encryption.secretName "jwt" .Values.jwt.secretName -}}
{{- $s3 := ternary .Values.backup dict (hasPrefix "s3://" ((.Values.backup.continuous).url | default "")) -}}
{{- $authorities := dict "s3-ca" $s3.caSecretName "client-ca" .Values.tls.client.caSecretName "postgresql-ca" (ternary "" .Values.postgresql.caSecretName $raft) -}}
{{- $annotations := deepCopy (.Values.podAnnotations | default dict) -}}
{{- if or .Values.config .Values.files }}
{{- /* Members read most files only at startup, so a change must restart them. */}}
{{- $_ := set $annotations "checksum/config" (list .Values.config .Values.files | toJson | sha256sum) }}
{{- end }}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "trimaran.memberLabels" . | fromYaml)) -}}
metadata:
  labels:
    {{- include "trimaran.podLabels" (list . "member") | nindent 4 }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "trimaran.pod" . | nindent 2 }}
  {{- with include "trimaran.serviceAccountName" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- /* Without a selector, a constraint counts no pods and has no effect. */}}
    {{- range . }}
    - {{ toJson (set (deepCopy .) "labelSelector" (.labelSelector | default $apart.labelSelector)) }}
    {{- end }}
  {{- end }}
  affinity:
    podAntiAffinity:
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - {{ toJson $apart }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm: {{ toJson $apart }}
      {{- end }}
  {{- $backupUrl := (.Values.backup.continuous).url | default "" }}
  {{- if hasPrefix "/" $backupUrl }}
  {{- /* A member does not create its backup's folder, because the disk may not be mounted. In a pod, it always is. */}}
  initContainers:
    - name: backup-folder
      {{- include "trimaran.container" . | nindent 6 }}
      command: [mkdir, -p, {{ quote $backupUrl }}]
      resources: {{ toJson .Values.resources }}
      volumeMounts: {{ toJson .Values.extraVolumeMounts }}
  {{- end }}
  containers:
    - name: trimaran
      {{- include "trimaran.container" . | nindent 6 }}
      {{- if include "trimaran.recovery" . }}
      command:
        - sh
        - -euc
        - |
          {{- include "trimaran.recoveryScript" . | nindent 10 }}
        - recovery
      {{- else }}
      command: [trimaran]
      {{- end }}
      args:
        {{- include "trimaran.args" . | nindent 8 }}
      {{- with $s3.envSecretName }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        {{- if not $raft }}
        - name: POSTGRESQL_DSN
          valueFrom:
            secretKeyRef:
              name: {{ required "postgresql.secretName is required: a Secret that holds the connection string" .Values.postgresql.secretName | quote }}
              key: {{ quote .Values.postgresql.secretKey }}
        {{- /* A variable rather than a flag, to keep the password out of the process list. */}}
        - name: TRIMARAN_ORDER_OPTION
          value: {{ printf "schema=%s\ndsn=$(POSTGRESQL_DSN)" .Values.postgresql.schema | quote }}
        {{- if .Values.postgresql.caSecretName }}
        - {name: PGSSLROOTCERT, value: /etc/trimaran/postgresql-ca/ca.crt}
        - {name: PGSSLMODE, value: verify-full}
        {{- end }}
        {{- end }}
        {{- if $s3.caSecretName }}
        - {name: AWS_CA_BUNDLE, value: /etc/trimaran/s3-ca/ca.crt}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: client, containerPort: 2379}
        {{- if $raft }}
        - {name: peer, containerPort: 2380}
        {{- end }}
        - {name: metrics, containerPort: 2381}
      {{- /* A starting member answers no probe until it has a leader and, if it is joining, has been promoted. The port
      may accept connections before that, so a TCP probe would pass too early. Once started, /livez needs no quorum. */}}
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: {{ div .Values.startupTimeoutSeconds 5 }}
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 3
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/trimaran}
        - {name: tmp, mountPath: /tmp}
        {{- range $volume, $secret := merge (dict) $secrets $authorities }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /etc/trimaran/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- end }}
        {{- include "trimaran.fileMounts" . | nindent 8 }}
  volumes:
    - {name: tmp, emptyDir: {}}
    {{- if not $raft }}
    {{- /* The image declares a volume there. Only postgresql.stateCache uses it. */}}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- range $volume, $secret := $secrets }}
    {{- if $secret }}
    - name: {{ $volume }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
    {{- end }}
    {{- end }}
    {{- range $volume, $secret := $authorities }}
    {{- if $secret }}
    - {{ include "trimaran.caVolume" (list $volume $secret) }}
    {{- end }}
    {{- end }}
    {{- include "trimaran.fileVolumes" . | nindent 4 }}
{{- end }}
