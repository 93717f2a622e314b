{{- /* With --reuse-values, a release of an older chart has no `proxy`. */}}
{{- if dig "proxy" "replicas" 0 .Values.AsMap | int }}
{{- $proxy := .Values.proxy }}
{{- $name := printf "%s-proxy" .Release.Name }}
{{- if and .Values.tls.secretName (not $proxy.tlsSecretName) }}
  {{- fail "set both tls.secretName and proxy.tlsSecretName, or neither" }}
{{- end }}
{{- $scheme := ternary "https" "http" (ne .Values.tls.secretName "") }}
{{- $members := list }}
{{- range $number := until (int .Values.replicas) }}
  {{- $members = append $members (printf "%s://%s-%d.%s-peers.%s.svc:2379" $scheme $.Release.Name $number $.Release.Name $.Release.Namespace) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.proxy.labels" . | nindent 4 }}
spec:
  replicas: {{ $proxy.replicas }}
  # The clients of a proxy that stops need room in another one.
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      {{- include "quorate.proxy.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.proxy.labels" . | nindent 8 }}
      {{- with $proxy.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- range $key := list "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
      {{- with get $proxy $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quorate.proxy.selector" . | nindent 14 }}
      containers:
        - name: proxy
          image: {{ include "quorate.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["/usr/local/bin/etcd", "grpc-proxy", "start"]
          args:
            - --endpoints={{ join "," $members }}
            - --listen-addr=0.0.0.0:2379
            # Clients that refresh their endpoints from the member list stay with the proxies.
            - --advertise-client-url={{ $scheme }}://{{ $name }}.{{ .Release.Namespace }}.svc:2379
            - --metrics-addr=http://0.0.0.0:2381
            {{- if $proxy.tlsSecretName }}
            - --cert-file=/etc/quorate/tls/tls.crt
            - --key-file=/etc/quorate/tls/tls.key
            - --cacert=/etc/quorate/tls/ca.crt
            {{- if .Values.tls.clientCertAuth }}
            - --trusted-ca-file=/etc/quorate/tls/ca.crt
            - --cert=/etc/quorate/tls/tls.crt
            - --key=/etc/quorate/tls/tls.key
            {{- end }}
            {{- end }}
            {{- with $proxy.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: client
              containerPort: 2379
            - name: metrics
              containerPort: 2381
          # Not /proxy/health: it fails while the members have no leader, and a restart would only drop the clients.
          livenessProbe:
            httpGet:
              path: /proxy/metrics
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /proxy/health
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          {{- with $proxy.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
      {{- with $proxy.tlsSecretName }}
          volumeMounts:
            - name: tls
              mountPath: /etc/quorate/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: {{ . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.proxy.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "quorate.proxy.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: metrics
      port: 2381
      targetPort: metrics
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.proxy.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.proxy.selector" . | nindent 6 }}
{{- if .Values.networkPolicy }}
---
# Opens the same ports as the members' policy does, also in a namespace that denies ingress by default.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.proxy.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate.proxy.selector" . | nindent 6 }}
  policyTypes: ["Ingress"]
  ingress:
    - ports:
        - port: client
        - port: metrics
{{- end }}
{{- end }}
