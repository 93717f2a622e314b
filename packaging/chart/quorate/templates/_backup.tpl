{{/* The values of `backup`, as YAML. Repeats the defaults: with --reuse-values, a release of an older chart gets none from values.yaml. */}}
{{- define "quorate.backup" -}}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "256Mi") }}
{{- $verify := dict "enabled" true "schedule" "17 3 * * *" "timeoutSeconds" 43200 "resources" $resources "podAnnotations" dict "extraArgs" list }}
{{- $defaults := dict "startupSeconds" 3600 "podLabels" dict "verify" $verify }}
{{- range list "url" "interval" "snapshotInterval" "retention" "credentialsSecretName" "serviceAccountName" "keySecretName" "caConfigMapName" "claimName" "restore" }}
  {{- $_ := set $defaults . "" }}
{{- end }}
{{- get .Values.AsMap "backup" | default dict | mergeOverwrite $defaults | toYaml }}
{{- end }}

{{/* Fails if the values of `backup` cannot work. */}}
{{- define "quorate.backup.check" -}}
{{- $backup := include "quorate.backup" . | fromYaml }}
{{- if hasPrefix "file:///" $backup.url }}
  {{- if not $backup.claimName }}
    {{- fail "a file:// URL needs a volume: set backup.claimName to a ReadWriteMany claim" }}
  {{- end }}
  {{- if regexMatch "^/(var|var/lib|(var/lib/etcd|etc|tmp|usr)(/.*)?)?$" (clean (urlParse $backup.url).path) }}
    {{- fail "the directory of backup.url overlaps the pod's own files: use another, such as file:///backup" }}
  {{- end }}
{{- else if regexMatch "^(s3|gs|az)://[^/?]" $backup.url }}
  {{- if $backup.claimName }}
    {{- fail "backup.claimName is only for a file:// URL: clear it, or set backup.url=file:///backup" }}
  {{- end }}
  {{- if not (or $backup.credentialsSecretName $backup.serviceAccountName (regexMatch "[?&]credentials=platform(&|$)" $backup.url)) }}
    {{- fail "members do not start without credentials for backup.url: set backup.credentialsSecretName or backup.serviceAccountName, or add credentials=platform to the URL's query" }}
  {{- end }}
{{- else if $backup.url }}
  {{- fail "backup.url names no store: use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY" }}
{{- else }}
  {{- $idle := list }}
  {{- range list "interval" "snapshotInterval" "retention" "credentialsSecretName" "serviceAccountName" "keySecretName" "caConfigMapName" "claimName" "restore" }}
    {{- if get $backup . | toString }}
      {{- $idle = append $idle (print "backup." .) }}
    {{- end }}
  {{- end }}
  {{- with $idle }}
    {{- fail (print "there is no backup without a URL: set backup.url, or clear " (join ", " .)) }}
  {{- end }}
{{- end }}
{{- if and $backup.caConfigMapName (regexMatch "^file:|[?&]endpoint=http[:%]" $backup.url) }}
  {{- fail "backup.caConfigMapName would verify nothing, because backup.url has no TLS: use an https endpoint, or clear the value" }}
{{- end }}
{{- with $backup.restore }}
  {{- if not (regexMatch "^(latest|[^@]+@[0-9]+)$" (toString .)) }}
    {{- fail "backup.restore is neither latest nor CHAIN@REVISION: choose from the output of `quorate utl backup list`" }}
  {{- else if and (eq . "latest") (gt (int $.Values.replicas) 1) }}
    {{- fail "with backup.restore=latest, several members could restore different data: name CHAIN@REVISION, or set replicas=1" }}
  {{- else if ne $.Values.initialClusterState "new" }}
    {{- fail "backup.restore acts only with initialClusterState=new: set that to restore, or clear backup.restore once all pods are ready" }}
  {{- end }}
{{- end }}
{{- range $label, $_ := include "quorate.labels" . | fromYaml }}
  {{- if hasKey $backup.podLabels $label }}
    {{- fail (printf "the chart sets the label %s itself: remove it from backup.podLabels" $label) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Members and the verification job share the following. Each takes the result of "quorate.backup". */}}
{{- define "quorate.backup.env" -}}
{{- if .caConfigMapName }}
- name: SSL_CERT_FILE
  value: /etc/quorate/backup-ca/ca.crt
{{- end }}
{{- end }}

{{- define "quorate.backup.mounts" -}}
{{- if .keySecretName }}
- name: backup-key
  mountPath: /etc/quorate/backup-key
  readOnly: true
{{- end }}
{{- if .caConfigMapName }}
- name: backup-ca
  mountPath: /etc/quorate/backup-ca
  readOnly: true
{{- end }}
{{- if .claimName }}
- name: backup
  mountPath: {{ (urlParse .url).path | clean | quote }}
  readOnly: {{ dig "readOnly" false . }}
{{- end }}
{{- end }}

{{- define "quorate.backup.volumes" -}}
{{- with .keySecretName }}
- name: backup-key
  secret:
    secretName: {{ quote . }}
{{- end }}
{{- with .caConfigMapName }}
- name: backup-ca
  configMap:
    name: {{ quote . }}
{{- end }}
{{- with .claimName }}
- name: backup
  persistentVolumeClaim:
    claimName: {{ quote . }}
{{- end }}
{{- end }}
