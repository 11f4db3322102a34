{{- /* Restores a backup into the first member's volume, as a cluster of one that the other members then join. */}}
{{- if .Values.restore.url }}
{{- $name := include "trimaran.name" . }}
{{- if or .Release.IsUpgrade (ne .Values.backend "raft") }}
{{- fail "restore.url applies only to installing the raft backend; to start the restored members, upgrade with --set restore.url=" }}
{{- end }}
{{- $archive := (.Values.backup.continuous).url | default "" | trimSuffix "/" }}
{{- if and $archive (hasPrefix (printf "%s/" $archive) (printf "%s/" .Values.restore.url)) (not (has "--adopt" .Values.restore.extraArgs)) }}
{{- fail "the restored cluster would write to the old one's backup: if it replaces that cluster, add --adopt to restore.extraArgs; for a drill, give it another backup.continuous.url" }}
{{- end }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
{{- fail (printf "cannot restore: the claim %s belongs to the old cluster; delete it, or choose another release name" .metadata.name) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels:
    {{- include "trimaran.memberLabels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "trimaran.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "trimaran.labels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "trimaran.podLabels" (list . "restore") | nindent 8 }}
    spec:
      {{- include "trimaran.pod" . | nindent 6 }}
      restartPolicy: Never
      {{- with .Values.backup.serviceAccountName | default (include "trimaran.serviceAccountName" .) }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: restore
          {{- include "trimaran.container" . | nindent 10 }}
          command: [trimaran]
          args:
            - snapshot
            - restore
            - {{ quote .Values.restore.url }}
            - --name={{ $name }}-0
            - --data-dir=/var/lib/trimaran/data
            - --initial-advertise-peer-urls={{ include "trimaran.peerScheme" . }}://{{ $name }}-0.{{ include "trimaran.memberDomain" . }}:2380
            - --initial-cluster-token={{ .Release.Namespace }}-{{ $name }}
            {{- if .Values.config }}
            - --config-file=/etc/trimaran/config/trimaran.toml
            {{- end }}
            {{- if .Values.encryption.secretName }}
            - --encryption-key-file=/etc/trimaran/encryption/data.key
            - --wrappers=encrypted
            - --plugin-option=wrapper.encrypted.key_file=/etc/trimaran/encryption/data.key
            {{- end }}
            {{- include "trimaran.storageArgs" . | nindent 12 }}
            {{- range .Values.restore.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with .Values.backup.envSecretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            {{- include "trimaran.jobEnv" (list . "^AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN)$") | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trimaran}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.encryption.secretName }}
            - {name: encryption, mountPath: /etc/trimaran/encryption, readOnly: true}
            {{- end }}
            {{- if .Values.backup.caSecretName }}
            - {name: s3-ca, mountPath: /etc/trimaran/s3-ca, readOnly: true}
            {{- end }}
            {{- include "trimaran.fileMounts" . | nindent 12 }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-0}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.encryption.secretName }}
        - name: encryption
          secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with .Values.backup.caSecretName }}
        - {{ include "trimaran.caVolume" (list "s3-ca" .) }}
        {{- end }}
        {{- include "trimaran.fileVolumes" . | nindent 8 }}
{{- else if and .Release.IsUpgrade (eq .Values.backend "raft") }}
{{- $name := include "trimaran.name" . }}
{{- /* Only a release without members can be waiting for a restore. Other upgrades need no permission to read jobs. */}}
{{- if not (dig "spec" "replicas" 1 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- with lookup "batch/v1" "Job" .Release.Namespace (printf "%s-restore" $name) }}
{{- if not (.status).succeeded }}
{{- fail (printf "cannot start the members: job/%s has not succeeded; wait for it, or read its log and restore again" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
