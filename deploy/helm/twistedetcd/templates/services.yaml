apiVersion: v1
kind: Service
metadata:
  name: {{ include "twistedetcd.name" . | quote }}
  {{- include "twistedetcd.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "twistedetcd.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "twistedetcd.name" . }}-peers
  {{- include "twistedetcd.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "twistedetcd.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
