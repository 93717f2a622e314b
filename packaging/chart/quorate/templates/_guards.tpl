{{/*
Compares the values with what runs in the cluster. Tools that only render templates see no cluster, and so check none of this.
Pods and claims are read only for unusual changes, because a deployer may lack the permission.
Takes the chart's context as `root`, and the `checksum` of the voters' new pod template.
*/}}
{{- define "quorate.guards" -}}
{{- $root := .root }}
{{- $running := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $root.Release.Name }}
{{- $notes := dig "metadata" "annotations" dict $running }}
{{- $state := dict "root" $root "running" $running "notes" $notes "restartsPods" (ne .checksum (get $notes "quorate/pod-template")) }}
{{- $_ := set $state "count" (dig "spec" "replicas" 0 $running | int) }}
{{- $_ = set $state "ready" (ternary 0 (dig "status" "readyReplicas" 0 $running | int) (hasKey $notes "quorate/maintenance")) }}
{{- include "quorate.guards.restore" $state }}
{{- if $running }}
  {{- $recovery := include "quorate.recovery" $root | fromYaml }}
  {{- $_ = set $state "wasInEmergency" (or (hasKey $notes "quorate/survivor") (hasKey $notes "quorate/maintenance")) }}
  {{- $harm := or (include "quorate.harm.survivor" $state) (include "quorate.harm.scheme" $state) }}
  {{- if or $recovery.survivor $recovery.maintenance $state.wasInEmergency }}
    {{- $harm = or $harm (include "quorate.harm.image" $state) }}
  {{- else if not $harm }}
    {{- $harm = or (include "quorate.harm.scale" $state) (include "quorate.harm.restart" $state) }}
  {{- end }}
  {{- if and $harm (ne (dig "acceptOutage" 0 $root.Values.AsMap | int) $root.Release.Revision) }}
    {{- fail (printf "this upgrade can stop or split the cluster: %s. To upgrade anyway, add --set acceptOutage=%d" $harm $root.Release.Revision) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Each of these takes the context and a voter's number, and returns "" for no. */}}
{{- define "quorate.hasClaim" -}}
{{- $release := (first .).Release }}
{{- if lookup "v1" "PersistentVolumeClaim" $release.Namespace (printf "data-%s-%d" $release.Name (last .)) }}yes{{ end }}
{{- end }}

{{- define "quorate.isReady" -}}
{{- $release := (first .).Release }}
{{- $pod := lookup "v1" "Pod" $release.Namespace (printf "%s-%d" $release.Name (last .)) }}
{{- range dig "status" "conditions" list $pod }}
  {{- if and (eq .type "Ready") (eq .status "True") (not (hasKey $pod.metadata "deletionTimestamp")) }}yes{{ end }}
{{- end }}
{{- end }}

{{/* A pod that has data restores nothing. While no pod is ready, an upgrade may correct the point. */}}
{{- define "quorate.guards.restore" -}}
{{- $root := .root }}
{{- $point := (include "quorate.backup" $root | fromYaml).restore | toString }}
{{- if and (contains "@" $point) (or (not .running) .ready) }}
  {{- $stored := lookup "v1" "ConfigMap" $root.Release.Namespace (print $root.Release.Name "-bootstrap") }}
  {{- range until (int $root.Values.replicas) }}
    {{- if and (ne $point (dig "data" "restoreFromBackup" "" $stored)) (include "quorate.hasClaim" (list $root .)) }}
      {{- fail (printf "backup.restore would restore nothing, because the claim data-%s-%d exists. To keep its data, clear backup.restore; otherwise follow docs/helm/backup.md" $root.Release.Name .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The following return how an upgrade can harm the cluster, or "". */}}
{{- define "quorate.harm.survivor" -}}
{{- $root := .root }}
{{- $recovery := include "quorate.recovery" $root | fromYaml }}
{{- $before := get .notes "quorate/survivor" }}
{{- if $recovery.survivor }}
  {{- if and (ne $recovery.survivor $before) (gt (mul 2 .ready) .count) -}}
    survivor is for a lost majority, but {{ .ready }} of {{ .count }} pods are ready
  {{- else if not (include "quorate.hasClaim" (list $root (int $recovery.ordinal))) -}}
    {{ $recovery.survivor }} has no volume claim. Set survivor to a pod that has the data
  {{- else if dig "metadata" "deletionTimestamp" "" (lookup "v1" "PersistentVolumeClaim" $root.Release.Namespace (printf "data-%s" $recovery.survivor)) -}}
    the volume claim of {{ $recovery.survivor }} is being deleted, so a restart of the pod loses its data. Name another survivor, or save a snapshot of this one and restore that
  {{- end }}
{{- else if $before }}
  {{- $old := list }}
  {{- range until (int $root.Values.replicas) }}
    {{- $pod := printf "%s-%d" $root.Release.Name . }}
    {{- if and (ne $pod $before) (include "quorate.hasClaim" (list $root .)) }}
      {{- $old = append $old $pod }}
    {{- end }}
  {{- end }}
  {{- if $old -}}
    {{ join ", " $old }} would start on old volumes beside {{ $before }}. Follow docs/helm/lost-quorum.md
  {{- else if ne $root.Values.initialClusterState "existing" -}}
    the empty pods could form a second cluster. Set initialClusterState=existing
  {{- end }}
{{- end }}
{{- end }}

{{/*
--reuse-values skips a failed revision, such as an upgrade that has timed out, although its image
may have written the data. In an emergency, no other member serves while a pod tries the old image.
*/}}
{{- define "quorate.harm.image" -}}
{{- $release := .root.Release }}
{{- $before := (first .running.spec.template.spec.containers).image }}
{{- $wanted := include "quorate.image" .root }}
{{- if not (has $before (list $wanted (include "quorate.recovery" .root | fromYaml).rollbackFrom)) }}
  {{- $name := printf "sh.helm.release.v1.%s.v%d" $release.Name (sub $release.Revision 1) }}
  {{- $last := lookup "v1" "Secret" $release.Namespace $name }}
  {{- if eq (dig "metadata" "labels" "status" "" $last) "failed" }}
    {{- print "the last revision has failed, and these values replace the image " $before " with "
      $wanted ". If a pod has run " $before ", name it with --set image.repository and image.tag" }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "quorate.harm.scheme" -}}
{{- $hadTls := contains `"mountPath":"/etc/quorate/peer-tls"` (toJson .running.spec.template) }}
{{- if and (or (gt .ready 1) .wasInEmergency) (ne $hadTls (ne .root.Values.peerTls.secretName "")) -}}
the members have stored their peer URLs, so peerTls cannot be turned on or off. Install a new release from a snapshot instead
{{- end }}
{{- end }}

{{/* The pod of a removed member is not ready. Without a pod, a claim stands for a member that was only scaled away. */}}
{{- define "quorate.harm.scale" -}}
{{- $wanted := int .root.Values.replicas }}
{{- if and $wanted (lt $wanted .count) }}
  {{- $staying := ternary -1 0 .restartsPods }}
  {{- $dropped := list }}
  {{- range $number := until (mul 2 .count | int) }}
    {{- $isMember := include (ternary "quorate.isReady" "quorate.hasClaim" (lt $number $.count)) (list $.root $number) }}
    {{- if and $isMember (lt $number $wanted) }}
      {{- $staying = add1 $staying }}
    {{- else if $isMember }}
      {{- $dropped = append $dropped (printf "%s-%d" $.root.Release.Name $number) }}
    {{- end }}
  {{- end }}
  {{- if and $dropped (le (mul 2 $staying) (add $wanted (len $dropped))) -}}
  the cluster may still count {{ join ", " $dropped }}. Run `etcdctl member remove` first, and wait until the pod is not ready
  {{- end }}
{{- end }}
{{- end }}

{{/* A rolling update begins at the highest number, and waits only for the pods that it has passed. */}}
{{- define "quorate.harm.restart" -}}
{{- if and (lt .ready .count) (gt (mul 2 .ready) .count) .restartsPods }}
  {{- $down := list }}
  {{- $ignored := list }}
  {{- range $number := until .count }}
    {{- if include "quorate.isReady" (list $.root $number) }}
      {{- $ignored = $down }}
    {{- else }}
      {{- $down = append $down (printf "%s-%d" $.root.Release.Name $number) }}
    {{- end }}
  {{- end }}
  {{- if and $ignored (le (mul 2 (sub .count (add1 (len $ignored)))) .count) -}}
  it restarts a healthy member while another is not ready ({{ join ", " $ignored }}). Wait for that one, or repair it
  {{- end }}
{{- end }}
{{- end }}
