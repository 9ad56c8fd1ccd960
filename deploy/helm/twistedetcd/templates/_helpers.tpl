{{- define "twistedetcd.selector" -}}
app.kubernetes.io/name: twistedetcd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "twistedetcd.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "twistedetcd.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* A map whose values are all strings, although --set and YAML read 2381 and true as other types. */}}
{{- define "twistedetcd.strings" -}}
{{- $strings := dict }}
{{- range $key, $value := . }}
  {{- $_ := set $strings $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}
{{- toJson $strings }}
{{- end }}

{{/* Fails on values that contradict each other or the running cluster. */}}
{{- define "twistedetcd.check" -}}
{{- /* Kubernetes accepts a StatefulSet with a longer name, but then cannot label its pods. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" .Release.Name) }}
  {{- fail (printf "the release name %q cannot name a service and its pods; use at most 52 letters, digits and hyphens, and begin with a letter" .Release.Name) }}
{{- end }}
{{- if and .Values.backup.s3 .Values.backup.claim }}
  {{- fail "backup.s3 and backup.claim are both set, but a member has one backup target; unset one" }}
{{- end }}
{{- /* A voter whose pod is deleted still counts towards the quorum. A removed member is not ready. */}}
{{- range $ordinal := untilStep (int .Values.replicas) 5 1 }}
  {{- $name := printf "%s-%d" $.Release.Name $ordinal }}
  {{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $name) }}
    {{- if and (eq .type "Ready") (eq .status "True") }}
      {{- fail (printf "replicas=%d would stop the voter %s; run `etcdctl member remove` for it first, or raise replicas" (int $.Values.replicas) $name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
