{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "holdfast.metadata" (list . "-controller" "controller") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ include "holdfast.labels" (list . "controller") }}}
  policyTypes: [Ingress]
{{- if not .Values.external.nodes }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "holdfast.metadata" (list . "" "server") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ include "holdfast.labels" (list . "server") }}}
  policyTypes: [Ingress]
  # The kubelet's probes need no rule, because a pod's own node can always connect.
  ingress:
    - from: [{podSelector: {}}]
    - {ports: [{port: 7423}], from: {{ toJson $policy.web }}}
    {{- with $policy.peers }}
    - {ports: [{port: 7420}], from: {{ toJson . }}}
    {{- end }}
    {{- with $policy.metrics }}
    - {ports: [{port: 7422}], from: {{ toJson . }}}
    {{- end }}
    {{- if .Values.nfsService.enabled }}
    - ports: [{port: 2049}]
    {{- end }}
{{- end }}
{{- end }}
