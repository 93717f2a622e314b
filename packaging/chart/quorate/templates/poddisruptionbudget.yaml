{{- range $group := include "quorate.groups" . | fromYamlArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $group.name }}
  labels:
    {{- toYaml $group.labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- toYaml $group.selector | nindent 6 }}
{{- end }}
