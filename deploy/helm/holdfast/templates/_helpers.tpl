{{/* The labels of a component, given (list $ COMPONENT). They are also its selector. */}}
{{- define "holdfast.labels" -}}
{{- dict "app.kubernetes.io/name" "holdfast" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .) | toJson -}}
{{- end }}

{{/* An object's metadata, given (list $ NAME-SUFFIX COMPONENT). */}}
{{- define "holdfast.metadata" -}}
name: {{ (first .).Release.Name }}{{ index . 1 }}
namespace: {{ (first .).Release.Namespace }}
labels: {{ include "holdfast.labels" . }}
{{- end }}

{{/* A container's image, given (list $ NAME). */}}
{{- define "holdfast.image" -}}
{{- $ := first . -}}
image: {{ required "set image.registry to the registry that has the images holdfast and holdfast-csi" $.Values.image.registry }}/{{ last . }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
{{- end }}

{{/* Where a pod runs, given (list $ ITS-VALUES). */}}
{{- define "holdfast.placement" -}}
{{ pick (last .) "priorityClassName" "nodeSelector" "tolerations" | toYaml }}
imagePullSecrets: {{ toJson (first .).Values.image.pullSecrets }}
enableServiceLinks: false
{{- end }}

{{- define "holdfast.unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
{{- end }}

{{- define "holdfast.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{/* The number of server pods. With two copies, the third is the witness. */}}
{{- define "holdfast.pods" -}}
{{ eq (int .Values.server.copies) 2 | ternary 3 (int .Values.server.copies) }}
{{- end }}

{{/* The host names of the data nodes, separated by commas. */}}
{{- define "holdfast.nodes" -}}
{{- $hosts := list -}}
{{- range until (int .Values.server.copies) -}}
{{- $hosts = printf "%s-%d.%s.svc" $.Release.Name . $.Release.Namespace | append $hosts -}}
{{- end -}}
{{ .Values.external.nodes | default $hosts | join "," }}
{{- end }}

{{/* The arguments and the volume with which the driver reaches the cluster. */}}
{{- define "holdfast.clusterArgs" -}}
- --nodes={{ include "holdfast.nodes" . }}
- --volume={{ .Values.volume.name }}
- --token-file=/credentials/token
- --ca-file=/credentials/ca.crt
{{- end }}

{{- define "holdfast.credentials" -}}
- name: credentials
  secret:
    secretName: {{ include "holdfast.secret" . }}
    items: [{key: token, path: token}, {key: ca.crt, path: ca.crt}]
{{- end }}
