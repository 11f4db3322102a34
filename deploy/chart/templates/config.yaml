{{- if or .Values.config .Values.files }}
{{- /* The chart's flags would override these. TLS has its own values, because it changes the URLs and the jobs too. */}}
{{- $reserved := list "cert-file" "key-file" "auto-tls" "client-cert-auth" "trusted-ca-file" "peer-cert-file" "peer-key-file" "peer-auto-tls" "peer-client-cert-auth" "peer-trusted-ca-file" "members" "force-new-cluster" }}
{{- if (.Values.backup.continuous).url }}
{{- /* The restore job reads the file too, and these are errors without the members' --backup-url. */}}
{{- $reserved = concat $reserved (list "backup-interval" "backup-retention" "backup-snapshot-interval" "backup-key-file") }}
{{- end }}
{{- range include "trimaran.args" . | fromYamlArray | rest }}
{{- $reserved = append $reserved (splitList "=" . | first | trimPrefix "--") }}
{{- end }}
{{- $settings := regexSplit "(?m)^\\s*\\[" (.Values.config | default "") 2 | first }}
{{- range $reserved }}
{{- $key := regexQuoteMeta . | replace "-" "[-_]" }}
{{- if or (regexMatch (printf "(?m)^\\s*[\"']?%s[\"']?\\s*[=.]" $key) $settings) (regexMatch (printf "(?m)^\\s*\\[\\s*%s\\s*[].]" $key) ($.Values.config | default "")) }}
{{- fail (printf "config must not set %s: the chart's other values control it" .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "trimaran.name" . }}-config
  labels:
    {{- include "trimaran.labels" . | nindent 4 }}
data:
  {{- with .Values.config }}
  trimaran.toml: {{ toJson . }}
  {{- end }}
  {{- range $name, $text := .Values.files }}
  {{- if eq $name "trimaran.toml" }}
  {{- fail "files must not include trimaran.toml: use config" }}
  {{- end }}
  {{ quote $name }}: {{ toJson $text }}
  {{- end }}
{{- end }}
