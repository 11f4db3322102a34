{{/* The arguments of a member. They are the same at every start and do not change when scaling beyond three. */}}
{{- define "trimaran.args" -}}
- serve
- --name=$(POD_NAME)
- --listen-client-urls={{ include "trimaran.clientScheme" . }}://0.0.0.0:2379
- --listen-metrics-urls=http://0.0.0.0:2381
{{- if .Values.config }}
- --config-file=/etc/trimaran/config/trimaran.toml
{{- end }}
{{- if eq .Values.backend "raft" }}
{{- include "trimaran.raftArgs" . }}
{{- else }}
- --order=postgresql
{{- if .Values.postgresql.stateCache }}
- --state-cache-dir=/var/lib/trimaran/state-cache
{{- end }}
- --advertise-client-urls={{ include "trimaran.serviceUrl" . }}
{{- end }}
{{- if .Values.tls.client.secretName }}
- --cert-file=/etc/trimaran/client-tls/tls.crt
- --key-file=/etc/trimaran/client-tls/tls.key
{{- end }}
{{- if .Values.tls.client.requireClientCertificate }}
{{- $_ := required "tls.client.requireClientCertificate needs tls.client.secretName" .Values.tls.client.secretName }}
- --client-cert-auth
- --trusted-ca-file=/etc/trimaran/{{ if .Values.tls.client.caSecretName }}client-ca{{ else }}client-tls{{ end }}/ca.crt
{{- else if .Values.tls.client.caSecretName }}
{{- fail "tls.client.caSecretName needs tls.client.requireClientCertificate" }}
{{- end }}
{{- if .Values.encryption.secretName }}
- --wrappers=encrypted
- --plugin-option=wrapper.encrypted.key_file=/etc/trimaran/encryption/data.key
{{- end }}
{{- if .Values.jwt.secretName }}
- --auth-token=jwt,priv-key=/etc/trimaran/jwt/jwt.key,sign-method={{ .Values.jwt.signMethod }}
{{- end }}
{{- include "trimaran.backupArgs" . }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{- define "trimaran.backupArgs" -}}
{{- $continuous := .Values.backup.continuous | default dict }}
{{- with $url := $continuous.url }}
{{- $reachable := hasPrefix "s3://" $url }}
{{- range $.Values.extraVolumeMounts }}
{{- $reachable = or $reachable (hasPrefix (printf "%s/" (clean .mountPath)) (printf "%s/" (clean $url))) }}
{{- end }}
{{- if not $reachable }}
{{- fail "backup.continuous.url is a directory, so it must be in extraVolumeMounts, on a volume that all members share" }}
{{- end }}
{{- if and $.Values.backup.enabled (hasPrefix $url $.Values.backup.url) }}
{{- fail "backup.url must be outside backup.continuous.url: give the snapshots their own prefix" }}
{{- end }}
- {{ printf "--backup-url=%s" $url | quote }}
{{- end }}
{{- range $name := list "interval" "retention" "snapshotInterval" }}
{{- with get $continuous $name }}
{{- $_ := required (printf "backup.continuous.%s needs backup.continuous.url" $name) $continuous.url }}
- --backup-{{ kebabcase $name }}={{ . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "trimaran.raftArgs" -}}
{{- $name := include "trimaran.name" . }}
{{- $domain := include "trimaran.memberDomain" . }}
{{- $scheme := include "trimaran.peerScheme" . }}
{{- $founders := list }}
{{- /* A recovery lists every pod, so that empty members find the survivor and cannot bootstrap without it. */}}
{{- range until (int (ternary .Values.replicas (min 3 .Values.replicas) (ne (include "trimaran.recovery" .) ""))) }}
{{- $founders = append $founders (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
- --data-dir=/var/lib/trimaran/data
- --advertise-client-urls={{ include "trimaran.clientScheme" . }}://$(POD_NAME).{{ $domain }}:2379
- --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
- --initial-cluster={{ join "," $founders }}
- --initial-cluster-state=auto
- --initial-cluster-token={{ .Release.Namespace }}-{{ $name }}
- --remove-dead-members-after={{ .Values.raft.removeDeadMembersAfter }}
{{- if .Values.tls.peer.secretName }}
- --peer-cert-file=/etc/trimaran/peer-tls/tls.crt
- --peer-key-file=/etc/trimaran/peer-tls/tls.key
- --peer-trusted-ca-file=/etc/trimaran/peer-tls/ca.crt
- --peer-client-cert-auth
{{- end }}
{{- end }}

{{/* The flags of extraArgs that decide how data is stored, for the restore job. A value may be the next argument. */}}
{{- define "trimaran.storageArgs" -}}
{{- $flag := "^--?(storage|log-storage|wrappers|plugin-option|wal-dir|config-file)" }}
{{- $pending := "" }}
{{- range .Values.extraArgs }}
{{- $word := toString . }}
{{- if $pending }}
{{- $word = printf "%s=%s" $pending $word }}
{{- end }}
{{- $pending = ternary $word "" (regexMatch (printf "%s$" $flag) $word) }}
{{- if regexMatch (printf "%s=" $flag) $word }}
- {{ regexReplaceAll "^--?" $word "--" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The variables of a job: those of the first member, whose name its options may contain. Takes the root context, and a
pattern for the names that are left out if `backup` has a Secret or an account, because they would override those.
*/}}
{{- define "trimaran.jobEnv" -}}
{{- $root := first . }}
{{- $secrets := last . }}
{{- $pod := printf "%s-0" (include "trimaran.name" $root) -}}
- {name: POD_NAME, value: {{ quote $pod }}}
{{- range $root.Values.extraEnv }}
{{- if eq (dig "valueFrom" "fieldRef" "fieldPath" "" .) "metadata.name" }}
- {name: {{ quote .name }}, value: {{ quote $pod }}}
{{- else if not (and (or $root.Values.backup.envSecretName $root.Values.backup.serviceAccountName) (regexMatch $secrets .name)) }}
{{- $variable := deepCopy . }}
{{- /* The members' container is not in the job's pod. Without a name, the reference is to the job's own. */}}
{{- $_ := unset (dig "valueFrom" "resourceFieldRef" dict $variable) "containerName" }}
- {{ toJson $variable }}
{{- end }}
{{- end }}
{{- if $root.Values.backup.caSecretName }}
- {name: AWS_CA_BUNDLE, value: /etc/trimaran/s3-ca/ca.crt}
{{- end }}
{{- end }}
