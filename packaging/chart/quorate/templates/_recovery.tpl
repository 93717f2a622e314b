{{/* The values for emergencies, as YAML. With --reuse-values, a release of an older chart lacks them. */}}
{{- define "quorate.recovery" -}}
{{- $survivor := get .Values.AsMap "survivor" | default "" | toString }}
survivor: {{ quote $survivor }}
ordinal: {{ splitList "-" $survivor | last | int }}
maintenance: {{ eq (get .Values.AsMap "maintenance" | toString) "true" }}
rollbackFrom: {{ get .Values.AsMap "rollbackFrom" | default "" | quote }}
{{- end }}

{{- define "quorate.recovery.check" -}}
{{- $recovery := include "quorate.recovery" . | fromYaml }}
{{- if $recovery.survivor }}
  {{- if or (ne $recovery.survivor (printf "%s-%d" .Release.Name (int $recovery.ordinal))) (ge (int $recovery.ordinal) (int .Values.replicas)) }}
    {{- fail (printf "survivor is %s: set it to the name of a voter's pod, such as %s-0" $recovery.survivor .Release.Name) }}
  {{- else if and $recovery.ordinal (semverCompare "<1.27.0-0" .Capabilities.KubeVersion.Version) }}
    {{- fail "before Kubernetes 1.27, a StatefulSet can run only its pod 0 alone: set maintenance=true, and run `etcd --force-new-cluster` in the survivor's pod" }}
  {{- else if ne .Values.initialClusterState "existing" }}
    {{- fail "with survivor, set initialClusterState=existing: the other pods must not form a cluster later" }}
  {{- else if or $recovery.maintenance (int (include "quorate.replica" . | fromYaml).count) }}
    {{- fail "with survivor, set maintenance=false and replica.count=0" }}
  {{- end }}
{{- end }}
{{- end }}
