{{- define "quorate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Another name, not a further label: the members' selector cannot change in an installed release, and must not match proxies. */}}
{{- define "quorate.proxy.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-proxy
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "quorate.origin" -}}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
{{ include "quorate.origin" . }}
{{- end }}

{{- define "quorate.proxy.labels" -}}
{{ include "quorate.proxy.selector" . }}
{{ include "quorate.origin" . }}
{{- end }}

{{- define "quorate.verify.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-verify
app.kubernetes.io/instance: {{ .Release.Name }}
{{ include "quorate.origin" . }}
{{- end }}
