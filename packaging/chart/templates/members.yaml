{{- $name := .Release.Name }}
{{- $scheme := empty .Values.tlsSecret | ternary "http" "https" }}
{{- $domain := printf "%s-members.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $initialMembers := list }}
{{- range until (int .Values.members) }}
{{- $initialMembers = append $initialMembers (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
{{- if not (or .Values.insecure (and .Values.tlsSecret .Values.rootPasswordSecret)) }}
{{- fail "set tlsSecret and rootPasswordSecret, or set insecure=true to give every pod full access" }}
{{- end }}
{{- $adminApi := without .Values.apis "console" | first | required "apis must have an API besides the console" }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if ne (dig "data" "QUORATE_CLUSTER_MEMBERS" "" .) (join "," $initialMembers) }}
{{- fail "members, clusterDomain and the use of TLS cannot be changed after bootstrap: keep the existing values" }}
{{- end }}
{{- end }}
# These settings apply only to a member that has no data yet.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" . }}
data:
  QUORATE_CLUSTER_MEMBERS: {{ join "," $initialMembers }}
  QUORATE_CLUSTER_STATE: {{ .Values.clusterState }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" . }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.members }}
  # No pod is ready until a quorum is running, so pods start in parallel. Updates still roll one pod at a
  # time.
  podManagementPolicy: Parallel
  # A new pod is ready once it reaches the leader, but the other members may not resolve its new address until
  # the DNS cache (30 s) and a connection attempt (5 s) have expired.
  minReadySeconds: 40
  selector:
    matchLabels: {{ include "quorate.labels" . }}
  template:
    metadata:
      labels: {{ include "quorate.labels" . }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      # A service named etcd or quorate would inject environment variables that look like settings.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.onePerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "quorate.labels" . }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorate
          image: {{ required "set image.repository to the repository that holds your copy of the image" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # For 'kubectl exec POD -- quorate status' and the other commands.
            - {name: QUORATE_ENDPOINTS, value: "{{ $scheme }}://$(POD).{{ $domain }}:{{ include "quorate.port" $adminApi }}"}
            {{- if .Values.tlsSecret }}
            - {name: QUORATE_CACERT, value: /tls/ca.crt}
            {{- end }}
            {{- if .Values.rootPasswordSecret }}
            - {name: QUORATE_USER, value: root}
            - {name: QUORATE_PASSWORD_FILE, value: /root-password/password}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ $name }}}
          args:
            - start
            - --name=$(POD)
            - --data-dir=/var/lib/quorate/data
            - --apis={{ join "," .Values.apis }}
            - --bind=0.0.0.0
            - --host=$(POD).{{ $domain }}
            - --metrics-listen=http://0.0.0.0:2381
            - --log-format=json
            {{- if has "etcd2" .Values.apis }}
            - --etcd2-listen={{ include "quorate.port" "etcd2" }}
            {{- end }}
            {{- if has "colonies" .Values.apis }}
            - --colonies-server-id={{ required "the Colonies API requires coloniesServerId" .Values.coloniesServerId }}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --tls-cert-file=/tls/tls.crt
            - --tls-key-file=/tls/tls.key
            - --tls-ca-file=/tls/ca.crt
            {{- else }}
            - --insecure-allow-plaintext
            {{- end }}
            {{- if .Values.rootPasswordSecret }}
            - --auth-root-password-file=/root-password/password
            {{- else }}
            - --insecure-allow-unauthenticated
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            {{- range .Values.apis }}
            - {name: {{ . }}, containerPort: {{ include "quorate.port" . }}}
            {{- end }}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Only the readiness probe requires quorum, because restarting a member does not restore it.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if .Values.rootPasswordSecret }}
            - {name: root-password, mountPath: /root-password, readOnly: true}
            {{- end }}
      volumes:
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with .Values.rootPasswordSecret }}
        - name: root-password
          secret: {secretName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
