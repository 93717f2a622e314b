{{- if .Values.networkPolicy }}
{{- $groups := include "quorate.groups" . | fromYamlArray }}
{{- range $group := $groups }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $group.name }}
  labels:
    {{- toYaml $group.labels | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- toYaml $group.selector | nindent 6 }}
  policyTypes: ["Ingress"]
  ingress:
    - ports:
        - port: client
        - port: metrics
    - from:
        {{- range $groups }}
        - podSelector:
            matchLabels:
              {{- toYaml .selector | nindent 14 }}
        {{- end }}
      ports:
        - port: peer
{{- end }}
{{- end }}
