{{- $labels := include "holdfast.labels" (list . "relay") }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "holdfast.metadata" (list . "-relay" "relay") | nindent 2 }}
spec:
  # The new relay listens before the old one stops, so an upgrade costs one reconnection.
  updateStrategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}}
  # A new relay that cannot reach the leader exits within this time, which stops the upgrade. A probe
  # of the port would be answered by the old relay.
  minReadySeconds: 15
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
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.csi.relayResources }}
          volumeMounts: [{name: credentials, mountPath: /credentials, readOnly: true}]
      volumes:
        {{- include "holdfast.credentials" . | nindent 8 }}
