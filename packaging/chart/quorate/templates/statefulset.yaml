{{- include "quorate.tls.check" . }}
{{- include "quorate.auth.check" . }}
{{- include "quorate.backup.check" . }}
{{- include "quorate.groups.check" . }}
{{- include "quorate.recovery.check" . }}
{{- $recovery := include "quorate.recovery" . | fromYaml }}
{{- range $group := include "quorate.groups" . | fromYamlArray }}
{{- $pod := include "quorate.pod" (dict "root" $ "group" $group) }}
{{- $checksum := fromYaml $pod | toJson | sha256sum }}
{{- if not $group.isReplica }}
{{- include "quorate.guards" (dict "root" $ "checksum" $checksum) }}
{{- end }}
{{- $isReplaced := and (not $group.isReplica) (include "quorate.recovery.replacesSet" $) }}
{{- range $isHook := ternary (list false) (list true false) (not $isReplaced) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.name }}
  labels:
    {{- toYaml $group.labels | nindent 4 }}
  # For the checks of the next upgrade.
  annotations:
    quorate/pod-template: {{ quote $checksum }}
    {{- with $recovery.survivor }}
    quorate/survivor: {{ . }}
    {{- end }}
    {{- if $recovery.maintenance }}
    quorate/maintenance: "true"
    {{- end }}
    {{- if $isHook }}
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    {{- end }}
spec:
  {{- if $isHook }}
  # The pods start only after the upgrade has changed the config map.
  replicas: 0
  {{- else if $recovery.survivor }}
  replicas: 1
  {{- with $recovery.ordinal }}
  ordinals:
    start: {{ . }}
  {{- end }}
  {{- else }}
  replicas: {{ $group.count }}
  {{- end }}
  serviceName: {{ $group.name }}-peers
  # The first members of a cluster are ready only when most of them run.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- toYaml $group.selector | nindent 6 }}
  template:
    {{- nindent 4 $pod }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with $recovery.survivor }}
        # Makes Kubernetes refuse a rollback: see _recovery.tpl. The survivor has its claim already.
        selector:
          matchLabels:
            quorate/survivor: {{ . }}
        {{- end }}
        {{- with $group.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $group.storage.size }}
{{- end }}
{{- end }}
