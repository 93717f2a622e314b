{{- include "quorate.backup.check" . }}
{{- include "quorate.groups.check" . }}
{{- $backup := include "quorate.backup" . | fromYaml }}
{{- $backupVolumes := and $backup.url (include "quorate.backup.volumes" $backup) }}
{{- $scheme := ternary "https" "http" (ne .Values.tls.secretName "") }}
{{- $peerScheme := ternary "https" "http" (ne .Values.peerTls.secretName "") }}
{{- $maxLearners := dig "maxLearners" 1 .Values.AsMap | int }}
{{- $groups := include "quorate.groups" . | fromYamlArray }}
{{- range $group := $groups }}
{{- $peers := printf "%s-peers.%s.svc" $group.name $.Release.Namespace }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $group.name }}
  labels:
    {{- toYaml $group.labels | nindent 4 }}
spec:
  replicas: {{ $group.count }}
  serviceName: {{ $group.name }}-peers
  # The first members of a cluster are ready only when most of them run.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- toYaml $group.selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml $group.labels | nindent 8 }}
        {{- if $backup.url }}
        {{- range $label, $value := $backup.podLabels }}
        {{ $label }}: {{ quote $value }}
        {{- end }}
        {{- end }}
      {{- with $group.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- with and $backup.url $backup.serviceAccountName }}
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
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $group.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with $group.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $group.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with include "quorate.affinity" $group }}
      affinity:
        {{- nindent 8 . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- toYaml $group.selector | nindent 14 }}
        {{- if eq $group.zoneSpread "required" }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- toYaml $group.selector | nindent 14 }}
        {{- end }}
      containers:
        - name: quorate
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: ["/usr/local/bin/etcd"]
          # 0.0.0.0 includes IPv6 where the pod has it.
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $peers }}:2379
            - --listen-peer-urls={{ $peerScheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $peerScheme }}://$(POD_NAME).{{ $peers }}:2380
            - --initial-cluster={{ (first $groups).members }}$(REPLICA_MEMBERS)
            - --initial-cluster-token={{ $.Release.Namespace }}-{{ $.Release.Name }}
            - "--initial-cluster-state=$(CLUSTER_STATE)"
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if ne $maxLearners 1 }}
            - --max-learners={{ $maxLearners }}
            {{- end }}
            {{- if $group.isReplica }}
            - --replica
            {{- end }}
            {{- if $.Values.tls.secretName }}
            - --cert-file=/etc/quorate/tls/tls.crt
            - --key-file=/etc/quorate/tls/tls.key
            {{- if $.Values.tls.clientCertAuth }}
            - --trusted-ca-file=/etc/quorate/tls/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- end }}
            {{- if $.Values.peerTls.secretName }}
            - --peer-cert-file=/etc/quorate/peer-tls/tls.crt
            - --peer-key-file=/etc/quorate/peer-tls/tls.key
            - --peer-trusted-ca-file=/etc/quorate/peer-tls/ca.crt
            - --peer-client-cert-auth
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
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: CLUSTER_STATE
              valueFrom:
                configMapKeyRef:
                  name: {{ $.Release.Name }}-bootstrap
                  key: initialClusterState
            - name: ETCD_AUTO_REPAIR
              valueFrom:
                configMapKeyRef:
                  name: {{ $.Release.Name }}-bootstrap
                  key: autoRepair
          {{- if $backup.url }}
            - name: ETCD_RESTORE_FROM_BACKUP
              valueFrom:
                configMapKeyRef:
                  name: {{ $.Release.Name }}-bootstrap
                  key: restoreFromBackup
                  optional: true
            {{- with include "quorate.backup.env" $backup }}
            {{- trim . | nindent 12 }}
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
                  name: {{ $.Release.Name }}-bootstrap
                  key: replicaMembers
          {{- with and $backup.url $backup.credentialsSecretName }}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          {{- with $group.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            {{- if $.Values.tls.secretName }}
            - name: tls
              mountPath: /etc/quorate/tls
              readOnly: true
            {{- end }}
            {{- if $.Values.peerTls.secretName }}
            - name: peer-tls
              mountPath: /etc/quorate/peer-tls
              readOnly: true
            {{- end }}
            {{- if $backupVolumes }}
            {{- include "quorate.backup.mounts" $backup | trim | nindent 12 }}
            {{- end }}
      {{- if or $.Values.tls.secretName $.Values.peerTls.secretName $backupVolumes }}
      volumes:
        {{- with $.Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ . }}
        {{- end }}
        {{- with $.Values.peerTls.secretName }}
        - name: peer-tls
          secret:
            secretName: {{ . }}
        {{- end }}
        {{- with $backupVolumes }}
        {{- trim . | nindent 8 }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with $group.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $group.storage.size }}
{{- end }}
