{{/* Identifies a recovery from a lost quorum; empty if none is requested. */}}
{{- define "trimaran.recovery" -}}
{{- $recovery := .Values.recovery | default dict }}
{{- if or $recovery.survivor $recovery.id }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" (include "trimaran.name" $) .) }}
{{- end }}
{{- if or (ne .Values.backend "raft") .Values.restore.url }}
{{- fail "recovery applies only to the raft backend, and not together with restore.url" }}
{{- end }}
{{- if not (has $recovery.survivor $pods) }}
{{- fail (printf "recovery.survivor must be one of the pods %s" (join ", " $pods)) }}
{{- end }}
{{- required "recovery.id is required: a new name for each recovery, such as today's date" $recovery.id }}-{{ $recovery.survivor }}
{{- end }}
{{- end }}

{{/*
The command of every member during a recovery. At its first start, each pod copies its data aside, and the survivor
gets --force-new-cluster. Invariants:
- A pod is forced at most once, because the marker is durable before the member starts. Forced again, it could
  drop writes that the recovered cluster has acknowledged.
- A pod without data is never forced. It would join, and then remove the members that have the data.
*/}}
{{- define "trimaran.recoveryScript" -}}
data=/var/lib/trimaran/data
kept=/var/lib/trimaran/before-recovery-{{ include "trimaran.recovery" . }}
marker=/var/lib/trimaran/.recovery-{{ include "trimaran.recovery" . }}
if [ ! -e "$marker" ]; then
  if [ -f "$data/member" ]; then
    {{- if not .Values.recovery.skipCopy }}
    if [ ! -e "$kept" ]; then
      rm -rf "$kept.partial"
      mkdir "$kept.partial"
      cp -a "$data" "$kept.partial/"
      sync -f "$kept.partial"
      mv "$kept.partial" "$kept"
    fi
    {{- end }}
    if [ "$POD_NAME" = {{ .Values.recovery.survivor }} ]; then rm -f "$data/forced"; set -- "$@" --force-new-cluster; fi
  elif [ "$POD_NAME" = {{ .Values.recovery.survivor }} ]; then
    echo "recovery.survivor is $POD_NAME, which has no data: choose another pod" >&2
  fi
  touch "$marker"
  sync -f "$marker"
fi
exec trimaran "$@"
{{- end }}
