{{- if not .Values.external.nodes }}
{{- $labels := include "holdfast.labels" (list . "server") }}
{{- range until (include "holdfast.pods" . | int) }}
# This address outlasts the pod. The name of a headless Service would stay in caches after it.
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list $ (print "-" .) "server") | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ . }}}
  ports: [{name: peer, port: 7420}, {name: web, port: 7423}]
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list . "-web" "server") | nindent 2 }}
spec:
  publishNotReadyAddresses: true # the page is needed most when no pod is ready
  {{- /* A witness has no page, and no selector can exclude one pod of a StatefulSet. */}}
  selector: {{ eq (int .Values.server.copies) 2 | ternary (dict "statefulset.kubernetes.io/pod-name" (print .Release.Name "-0") | toJson) $labels }}
  ports: [{name: web, port: 7423, appProtocol: https}]
{{- if .Values.nfsService.enabled }}
{{- if eq (int .Values.server.copies) 2 }}
{{- fail "nfsService does not work with server.copies=2, because a witness forwards no clients" }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list . "-nfs" "server") | nindent 2 }}
  # Mounts would hang forever if the Service came back with another address.
  annotations: {{ merge (dict "helm.sh/resource-policy" "keep") .Values.nfsService.annotations | toJson }}
spec:
  type: {{ .Values.nfsService.type }}
  {{- if ne .Values.nfsService.type "ClusterIP" }}
  externalTrafficPolicy: Local # keeps the clients' addresses for the export rules
  {{- end }}
  selector: {{ $labels }}
  ports: [{name: nfs, port: 2049}]
{{- end }}
{{- end }}
