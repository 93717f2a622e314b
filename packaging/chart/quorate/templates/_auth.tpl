{{/* The values of `auth`, as YAML. With --reuse-values, a release of an older chart has none. */}}
{{- define "quorate.auth" -}}
{{- $defaults := dict "passwordKey" "password" }}
{{- range list "passwordSecretName" "certificateSecretName" "tokenSecretName" }}
  {{- $_ := set $defaults . "" }}
{{- end }}
{{- get .Values.AsMap "auth" | default dict | mergeOverwrite $defaults | toYaml }}
{{- end }}

{{/* Fails if the values of `auth` cannot work. */}}
{{- define "quorate.auth.check" -}}
{{- $auth := include "quorate.auth" . | fromYaml }}
{{- $hasRoot := or $auth.passwordSecretName $auth.certificateSecretName }}
{{- if and $hasRoot (not .Values.peerTls.secretName) }}
  {{- fail (print "auth needs peerTls.secretName, or the peer port needs no credentials and no pod "
    "can repair itself: follow docs/helm/security.md") }}
{{- else if and $auth.certificateSecretName (not .Values.tls.clientCertAuth) }}
  {{- fail "auth.certificateSecretName needs tls.secretName and tls.clientCertAuth=true" }}
{{- else if and $auth.passwordSecretName (not $auth.passwordKey) }}
  {{- fail "auth.passwordKey is empty: name the secret's entry that has the password" }}
{{- else if and (not $auth.passwordSecretName) (not (has $auth.passwordKey (list "password" ""))) }}
  {{- fail "auth.passwordKey names an entry of no secret: set auth.passwordSecretName, or clear auth.passwordKey" }}
{{- end }}
{{- end }}

{{/* Fails if the values ask for TLS, and a port would not have it. */}}
{{- define "quorate.tls.check" -}}
{{- if not .Values.tls.secretName }}
  {{- if .Values.tls.clientCertAuth }}
    {{- fail "tls.clientCertAuth needs tls.secretName, or clients need no certificate" }}
  {{- else if dig "proxy" "tlsSecretName" "" .Values.AsMap }}
    {{- fail "set both tls.secretName and proxy.tlsSecretName, or neither" }}
  {{- end }}
{{- end }}
{{- $flags := "(auto-tls|cert-file|key-file|trusted-ca-file|client-cert-auth|(client-)?(crl-file|cert-allowed-[a-z]+))" }}
{{- range $group := include "quorate.groups" . | fromYamlArray }}
  {{- $args := regexReplaceAll "[^ ]+=(false|0)( |$)" (join " " $group.extraArgs) "" }}
  {{- range $value, $port := dict "tls" "client" "peerTls" "peer" }}
    {{- $secret := (get $.Values.AsMap $value).secretName }}
    {{- $flag := regexFind (print "(^| )--?" (ternary "peer-" "" (eq $port "peer")) $flags) $args | trim }}
    {{- $urls := regexFindAll (printf "-listen-%s-urls[= ][^ ]*" $port) $args -1 | last }}
    {{- if and $urls (or $secret $flag) (not (contains "https://" $urls)) }}
      {{- fail (printf "--listen-%s-urls in extraArgs has no https URL, so TLS would have no effect: remove the flag" $port) }}
    {{- else if and $flag (not $secret) (not $urls) }}
      {{- fail (printf "%s in extraArgs would have no effect, because the %s port has no TLS: set %s.secretName" $flag $port $value) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The secrets of a member, as a YAML list. Each is mounted at /etc/quorate/`name`. */}}
{{- define "quorate.secrets" -}}
{{- $auth := include "quorate.auth" . | fromYaml }}
{{- range list
  (dict "name" "tls" "secret" .Values.tls.secretName)
  (dict "name" "peer-tls" "secret" .Values.peerTls.secretName)
  (dict "name" "root-password" "secret" $auth.passwordSecretName)
  (dict "name" "root" "secret" $auth.certificateSecretName)
  (dict "name" "token" "secret" $auth.tokenSecretName) }}
{{- if .secret }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
