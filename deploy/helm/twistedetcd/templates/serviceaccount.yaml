{{- if (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Values.serviceAccount.name | default (include "twistedetcd.name" .) | quote }}
  {{- include "twistedetcd.metadata" . | nindent 2 }}
  annotations: {{ include "twistedetcd.strings" .Values.serviceAccount.annotations }}
{{- end }}
