{{- $labels := include "holdfast.labels" (list . "node") }}
{{- $kubelet := clean .Values.csi.node.kubeletDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "holdfast.metadata" (list . "-node" "node") | nindent 2 }}
spec:
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "holdfast.placement" (list . .Values.csi.node) | nindent 6 }}
      automountServiceAccountToken: false
      hostNetwork: true # a mount belongs to its network namespace, and must outlast this pod
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: driver
          {{- include "holdfast.image" (list . "holdfast-csi") | nindent 10 }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true} # mount propagation requires it
          args: [node, --node-id=$(NODE), --driver-name={{ .Values.csi.driverName }}, --relay-port={{ .Values.csi.relayPort }}]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {{ toJson .Values.csi.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional}
        - name: registrar
          image: {{ .Values.csi.sidecars.registrar }}
          # With SELinux, only this type may use the sockets of the kubelet and the driver.
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
          args: [--csi-address=/csi/csi.sock, --timeout=30s, --kubelet-registration-path={{ $kubelet }}/plugins/{{ .Values.csi.driverName }}/csi.sock]
          resources: {{ toJson .Values.csi.resources }}
          volumeMounts: [{name: socket, mountPath: /csi}, {name: registration, mountPath: /registration}]
      volumes:
        - {name: socket, hostPath: {path: {{ $kubelet }}/plugins/{{ .Values.csi.driverName }}, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: {{ $kubelet }}/plugins_registry, type: Directory}}
        - {name: pods, hostPath: {path: {{ $kubelet }}/pods, type: Directory}}
