{{- include "twistedetcd.checkValues" . }}
{{- include "twistedetcd.checkCluster" . }}
{{- $name := include "twistedetcd.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name | quote }}
  {{- include "twistedetcd.metadata" . | nindent 2 }}
  # For the checks of the next upgrade.
  annotations:
    twistedetcd/chart: {{ .Chart.Name | quote }}
    twistedetcd/pod-checksum: {{ include "twistedetcd.pod" . | sha256sum | quote }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No member is ready until a quorum runs.
  podManagementPolicy: Parallel
  # Allows for a second DNS cache, on the node. With Parallel, Kubernetes ignores this before 1.34.
  minReadySeconds: {{ include "twistedetcd.dnsCacheSeconds" . }}
  selector:
    matchLabels:
      {{- include "twistedetcd.selector" . | nindent 6 }}
  template:
    {{- include "twistedetcd.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
