{{- $labels := include "holdfast.labels" (list . "relay") }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "holdfast.metadata" (list . "-relay" "relay") | nindent 2 }}
spec:
  # The new relay listens before the old one stops, so an upgrade costs one reconnection.
  updateStrategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}}
  minReadySeconds: 5
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "holdfast.placement" (list . .Values.csi.node) | nindent 6 }}
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: relay
          {{- include "holdfast.image" (list . "holdfast-csi") | nindent 10 }}
          securityContext:
            runAsUser: 0 # Kubernetes gives capabilities only to root
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
            seccompProfile: {type: RuntimeDefault}
          args:
            - relay
            - --relay-port={{ .Values.csi.relayPort }}
            {{- include "holdfast.clusterArgs" . | nindent 12 }}
          readinessProbe: {tcpSocket: {host: 127.0.0.1, port: {{ .Values.csi.relayPort }}}, periodSeconds: 5}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.csi.relayResources }}
          volumeMounts: [{name: credentials, mountPath: /credentials, readOnly: true}]
      volumes:
        {{- include "holdfast.credentials" . | nindent 8 }}
