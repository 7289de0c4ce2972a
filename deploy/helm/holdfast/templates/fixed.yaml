{{- /* These values take effect only at the installation, so a later change must not seem to work. */}}
{{- $fixed := dict "volume" (toJson .Values.volume) "server.copies" (toString .Values.server.copies) "server.tick" .Values.server.tick "csi.driverName" .Values.csi.driverName "csi.relayPort" (toString .Values.csi.relayPort) }}
{{- range $key, $was := (lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-fixed")).data }}
{{- if ne $was (get $fixed $key) }}
{{- fail (printf "%s cannot be changed after the installation: set it back to %s. Change a volume with `holdfast volume set`, and the tick with `holdfast config apply`. docs/reference/limits.md has the reasons. If the release never ran, or its disks are deleted, run `kubectl -n %s delete configmap %s-fixed` to start over" $key $was $.Release.Namespace $.Release.Name) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (list . "-fixed" "server") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- toYaml $fixed | nindent 2 }}
