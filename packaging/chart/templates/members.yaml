{{- $name := .Release.Name }}
{{- $scheme := empty .Values.tlsSecret | ternary "http" "https" }}
{{- $domain := printf "%s-members.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $initialMembers := list }}
{{- range until (int .Values.members) }}
{{- $initialMembers = append $initialMembers (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- if ne (dig "data" "ETCD_INITIAL_CLUSTER" "" .) (join "," $initialMembers) }}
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
  ETCD_INITIAL_CLUSTER: {{ join "," $initialMembers }}
  ETCD_INITIAL_CLUSTER_STATE: {{ .Values.clusterState }}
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
            # For 'kubectl exec POD -- quorate ctl'.
            - {name: QUORATE_ENDPOINTS, value: "{{ $scheme }}://$(POD).{{ $domain }}:2379"}
            {{- if .Values.tlsSecret }}
            - {name: QUORATE_CACERT, value: /tls/ca.crt}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ $name }}}
          args:
            - server
            - --name=$(POD)
            - --data-dir=/var/lib/quorate/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ $domain }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD).{{ $domain }}:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tlsSecret }}
            - --cert-file=/tls/tls.crt
            - --key-file=/tls/tls.key
            - --peer-cert-file=/tls/tls.crt
            - --peer-key-file=/tls/tls.key
            - --peer-trusted-ca-file=/tls/ca.crt
            # A pod's IP address has one DNS name per service. Peers are still verified by connecting back to
            # their URLs.
            - --peer-skip-client-san-verification
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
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
      {{- with .Values.tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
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
