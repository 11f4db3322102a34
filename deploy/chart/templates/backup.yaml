{{- if and .Values.backup.enabled (not .Values.restore.url) }}
{{- $backup := .Values.backup }}
{{- $tls := .Values.tls.client }}
{{- if $tls.requireClientCertificate }}
{{- $_ := required "backup.clientCertificateSecretName is required with tls.client.requireClientCertificate" $backup.clientCertificateSecretName }}
{{- end }}
{{- /* The files that extraEnv may name. Not claims: a member on another node may hold them. */}}
{{- $volumes := list }}
{{- $mounts := list }}
{{- range $number, $volume := .Values.extraVolumes }}
{{- if or .secret .configMap .projected }}
{{- $name := printf "extra-%d" $number }}
{{- $volumes = append $volumes (set (deepCopy .) "name" $name) }}
{{- range $.Values.extraVolumeMounts }}
{{- if and (eq .name $volume.name) (not (has (clean .mountPath) (list "/etc/trimaran/ca" "/etc/trimaran/client"))) }}
{{- $mounts = append $mounts (set (deepCopy .) "name" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if or .Values.config .Values.files }}
{{- $volumes = append $volumes (dict "name" "config" "configMap" (dict "name" (printf "%s-config" (include "trimaran.name" .)))) }}
{{- $mounts = append $mounts (dict "name" "config" "mountPath" "/etc/trimaran/config" "readOnly" true) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "trimaran.name" . }}-backup
  labels:
    {{- include "trimaran.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      template:
        metadata:
          labels:
            {{- include "trimaran.podLabels" (list . "backup") | nindent 12 }}
        spec:
          {{- include "trimaran.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- with $backup.serviceAccountName | default (include "trimaran.serviceAccountName" .) }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          containers:
            - name: backup
              {{- include "trimaran.container" . | nindent 14 }}
              command: [trimaran]
              args:
                - snapshot
                - save
                - {{ required "backup.url is required: s3://BUCKET/PREFIX/" $backup.url | quote }}
                - --keep={{ int $backup.keep }}
                - --endpoints={{ include "trimaran.serviceUrl" . }}
                {{- if .Values.encryption.secretName }}
                - --encryption-key-file=/etc/trimaran/encryption/data.key
                {{- end }}
                {{- if $tls.secretName }}
                - --cacert=/etc/trimaran/ca/ca.crt
                {{- end }}
                {{- if $backup.clientCertificateSecretName }}
                - --cert=/etc/trimaran/client/tls.crt
                - --key=/etc/trimaran/client/tls.key
                {{- end }}
              {{- with $backup.envSecretName }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              env:
                {{- include "trimaran.jobEnv" (list . "^(AWS|ETCDCTL)_") | nindent 16 }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                {{- if .Values.encryption.secretName }}
                - {name: encryption, mountPath: /etc/trimaran/encryption, readOnly: true}
                {{- end }}
                {{- if $tls.secretName }}
                - {name: ca, mountPath: /etc/trimaran/ca, readOnly: true}
                {{- end }}
                {{- if $backup.clientCertificateSecretName }}
                - {name: client, mountPath: /etc/trimaran/client, readOnly: true}
                {{- end }}
                {{- if $backup.caSecretName }}
                - {name: s3-ca, mountPath: /etc/trimaran/s3-ca, readOnly: true}
                {{- end }}
                {{- range ternary $mounts list (not (empty $.Values.extraEnv)) }}
                - {{ toJson . }}
                {{- end }}
          volumes:
            {{- range ternary $volumes list (not (empty $.Values.extraEnv)) }}
            - {{ toJson . }}
            {{- end }}
            - {name: tmp, emptyDir: {}}
            {{- with .Values.encryption.secretName }}
            - name: encryption
              secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
            {{- end }}
            {{- with $tls.secretName }}
            - {{ include "trimaran.caVolume" (list "ca" .) }}
            {{- end }}
            {{- with $backup.caSecretName }}
            - {{ include "trimaran.caVolume" (list "s3-ca" .) }}
            {{- end }}
            {{- with $backup.clientCertificateSecretName }}
            - name: client
              secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
            {{- end }}
{{- end }}
