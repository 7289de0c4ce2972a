{{- $labels := include "holdfast.labels" (list . "controller") }}
{{- $sidecars := dict "provisioner" (list "--extra-create-metadata" "--worker-threads=8" "--kube-api-qps=50" "--kube-api-burst=100") "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
{{- $_ := set $sidecars "snapshotter" list }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "holdfast.metadata" (list . "-controller" "controller") | nindent 2 }}
spec:
  replicas: {{ .Values.csi.controller.replicas }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "holdfast.placement" (list . .Values.csi.controller) | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532}
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ $labels }}}}
      containers:
        - name: driver
          {{- include "holdfast.image" (list . "holdfast-csi") | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args:
            - controller
            - --driver-name={{ .Values.csi.driverName }}
            {{- include "holdfast.clusterArgs" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.csi.resources }}
          volumeMounts: [{name: socket, mountPath: /csi}, {name: credentials, mountPath: /credentials, readOnly: true}]
        {{- range $name, $args := $sidecars }}
        - name: {{ $name }}
          image: {{ get $.Values.csi.sidecars $name }}
          {{- include "holdfast.unprivileged" $ | nindent 10 }}
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=60s" "--retry-interval-max=30s") $args | toJson }}
          resources: {{ toJson $.Values.csi.resources }}
          volumeMounts: [{name: socket, mountPath: /csi}]
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        {{- include "holdfast.credentials" . | nindent 8 }}
