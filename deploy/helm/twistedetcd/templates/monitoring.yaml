{{- $name := include "twistedetcd.name" . }}
{{- $job := printf "twistedetcd/%s/%s" .Release.Namespace $name }}
{{- $labels := include "twistedetcd.labels" . | fromJson }}
{{- if (.Values.podMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "twistedetcd.strings" (merge (dict) (.Values.podMonitor.labels | default dict) $labels) }}
spec:
  selector:
    matchLabels:
      {{- include "twistedetcd.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job | quote }}}
        # The address changes with every new pod.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if (.Values.prometheusRule).enabled }}
{{- /* Each release has a copy of the rules, so each copy alerts only for its own job. */}}
{{- $rules := .Files.Get "files/alerts.yaml" | replace `job=~".*etcd.*"` (printf "job=%q" $job) | fromYaml }}
{{- range $rules.groups }}
  {{- range .rules }}
    {{- $_ := set . "expr" (printf `(%s) and on (job) label_replace(vector(1), "job", %q, "", "")` (trim .expr) $job) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "twistedetcd.strings" (merge (dict) (.Values.prometheusRule.labels | default dict) $labels) }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
