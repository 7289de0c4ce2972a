{{- if not .Values.external.nodes }}
{{- $server := .Values.server }}
{{- $labels := include "holdfast.labels" (list . "server") }}
{{- $pods := include "holdfast.pods" . | int }}
{{- $web := dict "certificate" "/credentials/tls.crt" "key" "/credentials/tls.key" }}
{{- $config := merge (dict "data" "/data/node" "health" ":7421" "metrics" ":7422" "web" $web) $server.config | toYaml }}
{{- /* Claims are served through tunnels, so no NFS port is open outside the pod by default. */}}
{{- $volume := merge (dict "copies" (int $server.copies) "address" (dict "kind" "listen") "listen" "127.0.0.1:12049") .Values.volume (dict "exports" list) (.Values.nfsService.enabled | ternary (dict "node_port" 2049) dict) }}
{{- if and .Values.storageClass.default (not $server.storage.className) }}
{{- fail "storageClass.default needs server.storage.className, or Holdfast would ask itself for its disks" }}
{{- end }}
{{- $storage := print $server.storage.size " " $server.storage.className }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "metadata" "annotations" "holdfast/storage" $storage | ne $storage }}
{{- fail (printf "server.storage applies only to new disks, and a StatefulSet cannot change it: run `kubectl -n %s delete statefulset %s --cascade=orphan`, which keeps the pods, and upgrade again. Then expand or replace the disks" .Release.Namespace .Release.Name) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (list . "" "server") | nindent 2 }}
data:
  cluster.yaml: |
    {{- dict "volumes" (list $volume) | toYaml | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" (list . "" "server") | nindent 2 }}
  annotations: {holdfast/storage: {{ quote $storage }}}
spec:
  replicas: {{ $pods }}
  serviceName: {{ .Release.Name }}-web
  podManagementPolicy: Parallel # no pod is ready before a majority runs
  minReadySeconds: 5
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        # The file is part of the pod, so a mistake in it stops an upgrade at the first pod.
        holdfast/config: {{ quote $config }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "7422"
        {{- with $server.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "holdfast.placement" (list . $server) | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 45
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: {{ $server.zoneSpread }}, labelSelector: {matchLabels: {{ $labels }}}}
      containers:
        - name: holdfast
          {{- include "holdfast.image" (list . "holdfast") | nindent 10 }}
          {{- include "holdfast.unprivileged" . | nindent 10 }}
          args:
            - node
            - form
            - --serve
            - --cluster={{ .Release.Name }}
            - --tick={{ $server.tick }}
            - --secret-file=/credentials/secret
            - --initial=/etc/holdfast/cluster.yaml
            - --provisioner-token=/credentials/token
            {{- range until $pods }}
            {{- $name := printf "%s-%d" $.Release.Name . }}
            - {{ $name }}={{ $name }}.{{ $.Release.Namespace }}.svc{{ if ge . (int $server.copies) }},witness{{ end }}
            - --replace={{ $name }}
            {{- end }}
          ports:
            - {name: peer, containerPort: 7420}
            - {name: health, containerPort: 7421}
            - {name: metrics, containerPort: 7422}
            - {name: web, containerPort: 7423}
          # A blank pod waits for the others, and a restart would not help it.
          startupProbe: {httpGet: {path: /live, port: health}, periodSeconds: 2, timeoutSeconds: 6, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /live, port: health}, periodSeconds: 10, timeoutSeconds: 6}
          # A ready pod is in sync, so another may stop. The relays ignore readiness.
          readinessProbe: {httpGet: {path: /ready, port: health}, periodSeconds: 2, timeoutSeconds: 3, successThreshold: 2}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson $server.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/holdfast, readOnly: true}
            - {name: credentials, mountPath: /credentials, readOnly: true}
            {{- with $server.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          projected:
            sources:
              - configMap: {name: {{ .Release.Name }}}
              - downwardAPI: {items: [{path: holdfast.yaml, fieldRef: {fieldPath: "metadata.annotations['holdfast/config']"}}]}
        - {name: credentials, secret: {secretName: {{ include "holdfast.secret" . }}, defaultMode: 0440}}
        {{- with $server.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $server.storage.size }}}}
        {{- with $server.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
{{- $witness := printf "data-%s-2" .Release.Name }}
{{- /* After a repair, the StatefulSet has made the claim, and Helm could not take it over. */}}
{{- $found := lookup "v1" "PersistentVolumeClaim" .Release.Namespace $witness }}
{{- if and (eq (int $server.copies) 2) (or (not $found) (dig "metadata" "annotations" "helm.sh/resource-policy" "" $found)) }}
---
# The witness is in the same StatefulSet, so that an upgrade stops one voter at a time. It uses this
# small claim instead of one from the template.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $witness }}
  namespace: {{ .Release.Namespace }}
  labels: {{ $labels }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ $server.storage.witnessSize }}}}
  {{- with $server.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "holdfast.metadata" (list . "" "server") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- end }}
