{{- range $group := include "quorate.groups" . | fromYamlArray }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $group.name }}
  labels:
    {{- toYaml $group.labels | nindent 4 }}
spec:
  selector:
    {{- toYaml $group.selector | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# Names for the members, also before they are ready: they find each other by them.
apiVersion: v1
kind: Service
metadata:
  name: {{ $group.name }}-peers
  labels:
    {{- toYaml $group.labels | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- toYaml $group.selector | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
    - name: metrics
      port: 2381
      targetPort: metrics
{{- end }}
