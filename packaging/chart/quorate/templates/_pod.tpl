{{/* The pod template of a `group` of members. Takes the chart's context as `root`. */}}
{{- define "quorate.pod" -}}
{{- $root := .root }}
{{- $group := .group }}
{{- $recovery := include "quorate.recovery" $root | fromYaml }}
{{- $backup := include "quorate.backup" $root | fromYaml }}
{{- $auth := include "quorate.auth" $root | fromYaml }}
{{- $secrets := include "quorate.secrets" $root | fromYamlArray }}
{{- $backupVolumes := include "quorate.backup.volumes" $backup }}
{{- $scheme := ternary "https" "http" (ne $root.Values.tls.secretName "") }}
{{- $peerScheme := ternary "https" "http" (ne $root.Values.peerTls.secretName "") }}
{{- $maxLearners := dig "maxLearners" 1 $root.Values.AsMap | int }}
{{- $peers := printf "%s-peers.%s.svc" $group.name $root.Release.Namespace -}}
metadata:
  labels:
    {{- toYaml $group.labels | nindent 4 }}
    {{- if $backup.url }}
    {{- range $label, $value := $backup.podLabels }}
    {{ $label }}: {{ quote $value }}
    {{- end }}
    {{- end }}
  {{- with $group.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $backup.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: false
  # Variables like ETCD_PORT of a service called etcd would be taken for settings.
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  {{- with $root.Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $group.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with $group.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with $group.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with include "quorate.affinity" $group }}
  affinity:
    {{- nindent 4 . }}
  {{- end }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- toYaml $group.selector | nindent 10 }}
    {{- if eq $group.zoneSpread "required" }}
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: DoNotSchedule
      labelSelector:
        matchLabels:
          {{- toYaml $group.selector | nindent 10 }}
    {{- end }}
  {{- with $recovery.rollbackFrom }}
  initContainers:
    - name: convert
      image: {{ quote . }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: [/usr/local/bin/etcdutl, convert, --data-dir=/var/lib/etcd/data, --to=etcd]
      securityContext:
        {{- include "quorate.restrictions" . | nindent 8 }}
      {{- with $group.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/etcd
  {{- end }}
  containers:
    - name: quorate
      image: {{ include "quorate.image" $root | quote }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: ["/usr/local/bin/etcd"]
      {{- if $recovery.maintenance }}
      # The image has no `sleep`. A gateway that no client can reach does as little.
      args: [gateway, start, "--listen-addr=127.0.0.1:23790"]
      {{- else }}
      # 0.0.0.0 includes IPv6 where the pod has it.
      args:
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/etcd/data
        - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
        - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $peers }}:2379
        - --listen-peer-urls={{ $peerScheme }}://0.0.0.0:2380
        - --initial-advertise-peer-urls={{ $peerScheme }}://$(POD_NAME).{{ $peers }}:2380
        - --initial-cluster=$(VOTERS)$(REPLICA_MEMBERS)
        {{- with dig "clusterToken" "" $root.Values.AsMap }}
        - {{ print "--initial-cluster-token=" . | quote }}
        {{- else }}
        - --initial-cluster-token={{ $root.Release.Namespace }}-{{ $root.Release.Name }}
        {{- end }}
        - "--initial-cluster-state=$(CLUSTER_STATE)"
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- if ne $maxLearners 1 }}
        - --max-learners={{ $maxLearners }}
        {{- end }}
        {{- if $recovery.survivor }}
        - --force-new-cluster
        {{- end }}
        {{- if $group.isReplica }}
        - --replica
        {{- end }}
        {{- if $root.Values.tls.secretName }}
        - --cert-file=/etc/quorate/tls/tls.crt
        - --key-file=/etc/quorate/tls/tls.key
        {{- if $root.Values.tls.clientCertAuth }}
        - --trusted-ca-file=/etc/quorate/tls/ca.crt
        - --client-cert-auth
        {{- end }}
        {{- end }}
        {{- if $root.Values.peerTls.secretName }}
        - --peer-cert-file=/etc/quorate/peer-tls/tls.crt
        - --peer-key-file=/etc/quorate/peer-tls/tls.key
        - --peer-trusted-ca-file=/etc/quorate/peer-tls/ca.crt
        - --peer-client-cert-auth
        {{- end }}
        {{- /* Flags, because an older image would ignore variables, and serve everyone. */}}
        {{- if $auth.passwordSecretName }}
        - --initial-root-password-file=/etc/quorate/root-password/{{ $auth.passwordKey }}
        {{- end }}
        {{- if $auth.certificateSecretName }}
        - --initial-root-cert-auth
        {{- end }}
        {{- if $auth.tokenSecretName }}
        - --auth-token=jwt,priv-key=/etc/quorate/token/jwt-token.pem,sign-method=RS256,ttl=10m
        {{- end }}
        {{- if $backup.url }}
        - {{ print "--backup-url=" $backup.url | quote }}
        {{- range $key := list "interval" "snapshotInterval" "retention" }}
        {{- /* As a string, because `with` skips the number 0. */}}
        {{- with get $backup $key | toString }}
        - --backup-{{ kebabcase $key }}={{ . }}
        {{- end }}
        {{- end }}
        {{- if $backup.keySecretName }}
        - --backup-key-file=/etc/quorate/backup-key/keys
        {{- end }}
        {{- end }}
        {{- with $group.extraArgs }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: CLUSTER_STATE
          valueFrom:
            configMapKeyRef:
              name: {{ $root.Release.Name }}-bootstrap
              key: initialClusterState
        - name: ETCD_AUTO_REPAIR
          valueFrom:
            configMapKeyRef:
              name: {{ $root.Release.Name }}-bootstrap
              key: autoRepair
      {{- if $backup.url }}
        - name: ETCD_RESTORE_FROM_BACKUP
          valueFrom:
            configMapKeyRef:
              name: {{ $root.Release.Name }}-bootstrap
              key: restoreFromBackup
              optional: true
        {{- with include "quorate.backup.env" $backup }}
        {{- trim . | nindent 8 }}
        {{- end }}
      {{- end }}
        {{- /* A variable, because an older image would refuse the flag. A member refuses to start with both. */}}
        {{- if not (regexMatch "(^| )--?zone[= ]" (join " " $group.extraArgs)) }}
        # Kubernetes 1.35 and later copy this label from the node. Without it, the variable is empty.
        - name: ETCD_ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        {{- end }}
        - name: REPLICA_MEMBERS
          valueFrom:
            configMapKeyRef:
              name: {{ $root.Release.Name }}-bootstrap
              key: replicaMembers
        - name: VOTERS
          valueFrom:
            configMapKeyRef:
              name: {{ $root.Release.Name }}-bootstrap
              key: voters
        # For commands in the pod. An emptyDir would make `kubectl drain` refuse.
        - name: TMPDIR
          value: /var/lib/etcd
      {{- with $backup.credentialsSecretName }}
      envFrom:
        - secretRef:
            name: {{ quote . }}
      {{- end }}
      ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
      {{- if not $recovery.maintenance }}
      # A member that converts or receives much data may take long to start: ten minutes are allowed.
      startupProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 5
        {{- if $backup.url }}
        # A restore may take longer still.
        failureThreshold: {{ div (add $backup.startupSeconds 4) 5 }}
        {{- else }}
        failureThreshold: 120
        {{- end }}
      livenessProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet:
          path: /readyz
          port: metrics
        periodSeconds: 5
        timeoutSeconds: 5
      {{- end }}
      securityContext:
        {{- include "quorate.restrictions" . | nindent 8 }}
      {{- with $group.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/etcd
        {{- range $secrets }}
        - name: {{ .name }}
          mountPath: /etc/quorate/{{ .name }}
          readOnly: true
        {{- end }}
        {{- if $backupVolumes }}
        {{- include "quorate.backup.mounts" $backup | trim | nindent 8 }}
        {{- end }}
  {{- if or $secrets $backupVolumes }}
  volumes:
    {{- range $secrets }}
    - name: {{ .name }}
      secret:
        secretName: {{ quote .secret }}
    {{- end }}
    {{- with $backupVolumes }}
    {{- trim . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}

{{- define "quorate.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "quorate.restrictions" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: ["ALL"]
{{- end }}
