apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "twistedetcd.name" . | quote }}
  {{- include "twistedetcd.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "twistedetcd.selector" . | nindent 6 }}
