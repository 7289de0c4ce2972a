{{- if and (not .Values.external.nodes) (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") }}
{{- $labels := include "holdfast.labels" (list . "server") }}
{{- $metadata := dict "name" .Release.Name "namespace" .Release.Namespace "labels" (merge (fromJson $labels) .Values.monitoring.labels) | toJson }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ $metadata }}
spec:
  jobLabel: app.kubernetes.io/name # the rules expect the job "holdfast"
  selector: {matchLabels: {{ $labels }}}
  podMetricsEndpoints: [{port: metrics, interval: 15s}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ $metadata }}
spec:
  {{- .Files.Get "files/rules.yaml" | nindent 2 }}
{{- end }}
