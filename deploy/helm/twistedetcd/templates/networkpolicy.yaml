{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "twistedetcd.name" . | quote }}
  {{- include "twistedetcd.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "twistedetcd.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 2379
        - port: 2381
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels:
              {{- include "twistedetcd.selector" . | nindent 14 }}
{{- end }}
