{{/* The values of `replica`, as YAML. Repeats the defaults: with --reuse-values, a release of an older chart gets none from values.yaml. */}}
{{- define "quorate.replica" -}}
{{- $defaults := dict "count" 0 "storage" dict "resources" dict "extraArgs" list }}
{{- get .Values.AsMap "replica" | default dict | mergeOverwrite $defaults | toYaml }}
{{- end }}

{{/*
The voters and, if there are any, the replicas, as a YAML list. Each group has a StatefulSet, two services, a disruption budget and
a network policy. Replicas have another name, not a further label: the voters' selector cannot change in an installed release.
*/}}
{{- define "quorate.groups" -}}
{{- $voters := dict "suffix" "" "isReplica" false "count" (int .Values.replicas) "storage" .Values.storage }}
{{- $_ := set $voters "resources" (get .Values.AsMap "resources") }}
{{- $_ = set $voters "extraArgs" (get .Values.AsMap "extraArgs" | default list) }}
{{- $groups := list $voters }}
{{- $replica := include "quorate.replica" . | fromYaml }}
{{- if int $replica.count }}
  {{- $replicas := dict "suffix" "-replica" "isReplica" true "count" (int $replica.count) "storage" (merge $replica.storage $voters.storage) }}
  {{- $_ = set $replicas "resources" ($replica.resources | default $voters.resources) }}
  {{- $_ = set $replicas "extraArgs" (concat $voters.extraArgs $replica.extraArgs) }}
  {{- $groups = append $groups $replicas }}
{{- end }}
{{- range $group := $groups }}
  {{- $own := ternary $replica $.Values.AsMap $group.isReplica }}
  {{- range list "podAnnotations" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
    {{- $_ = set $group . (get $own .) }}
  {{- end }}
  {{- /* YAML reads off as false. */}}
  {{- $_ = set $group "zoneSpread" (dig "zoneSpread" "preferred" $own | default "off") }}
  {{- $_ = set $group "name" (print $.Release.Name $group.suffix) }}
  {{- $_ = set $group "selector" (dict "app.kubernetes.io/name" (print $.Chart.Name $group.suffix) "app.kubernetes.io/instance" $.Release.Name) }}
  {{- $_ = set $group "labels" (merge (include "quorate.origin" $ | fromYaml) $group.selector) }}
  {{- $scheme := ternary "https" "http" (ne $.Values.peerTls.secretName "") }}
  {{- $members := list }}
  {{- range until $group.count }}
    {{- $member := printf "%s-%d" $group.name . }}
    {{- $members = append $members (printf "%s=%s://%s.%s-peers.%s.svc:2380" $member $scheme $member $group.name $.Release.Namespace) }}
  {{- end }}
  {{- $_ = set $group "members" (join "," $members) }}
{{- end }}
{{- toYaml $groups }}
{{- end }}

{{/* Fails if the values of voters and replicas cannot work. */}}
{{- define "quorate.groups.check" -}}
{{- range include "quorate.groups" . | fromYamlArray }}
  {{- if not (has .zoneSpread (list "preferred" "required" "off")) }}
    {{- fail (printf "zoneSpread is %v: set it to preferred, required or off" .zoneSpread) }}
  {{- end }}
  {{- range .extraArgs }}
    {{- if regexMatch "^--?force-new-cluster(=[1tT].*)?$" (toString .) }}
      {{- fail "--force-new-cluster in extraArgs would make each pod a cluster of its own: follow docs/helm/lost-quorum.md" }}
    {{- end }}
  {{- end }}
  {{- if .isReplica }}
    {{- if lt (int .count) 0 }}
      {{- fail "replica.count is negative" }}
    {{- else if regexMatch "(^| )--?max-learners[= ]" (join " " .extraArgs) }}
      {{- fail "with replicas, set maxLearners instead of --max-learners in extraArgs" }}
    {{- else if le (dig "maxLearners" 1 $.Values.AsMap | int) (int .count) }}
      {{- fail "maxLearners must exceed replica.count, or no voter can be replaced: raise it in an upgrade of its own, before `member add`" }}
    {{- else if ne $.Values.initialClusterState "existing" }}
      {{- fail "replicas join a running cluster: install with replica.count=0, and set initialClusterState=existing once all pods are ready" }}
    {{- else if gt (len .name) 52 }}
      {{- fail "with replicas, the name of a release has at most 44 characters: Kubernetes could not create their pods" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
The affinity of a group, with the preference for other zones. That is no spread constraint: the scheduler would then ignore the
constraint on hosts for all nodes without a zone.
*/}}
{{- define "quorate.affinity" -}}
{{- $affinity := .affinity | default dict | deepCopy }}
{{- if eq .zoneSpread "preferred" }}
  {{- $key := "preferredDuringSchedulingIgnoredDuringExecution" }}
  {{- $anti := get $affinity "podAntiAffinity" | default dict }}
  {{- $term := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" (dict "matchLabels" .selector) }}
  {{- $terms := append (get $anti $key | default list) (dict "weight" 100 "podAffinityTerm" $term) }}
  {{- $_ := set $affinity "podAntiAffinity" (set $anti $key $terms) }}
{{- end }}
{{- with $affinity }}{{ toYaml . }}{{ end }}
{{- end }}
