# Not in the StatefulSet: there a change would restart the healthy members, also while another one is down.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-bootstrap
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  {{- /* A release that is upgraded with --reuse-values lacks the value, and YAML reads off as false. */}}
  autoRepair: {{ dig "autoRepair" "full" .Values.AsMap | default "off" | quote }}
  initialClusterState: {{ .Values.initialClusterState | quote }}
  voters: {{ (include "quorate.groups" . | fromYamlArray | first).members | quote }}
  # The end of --initial-cluster: a member that joins without self-repair has to name all others.
  replicaMembers: "{{ range include "quorate.groups" . | fromYamlArray | rest }},{{ .members }}{{ end }}"
  {{- with (include "quorate.backup" . | fromYaml).restore }}
  restoreFromBackup: {{ quote . }}
  {{- end }}
