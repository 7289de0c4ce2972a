{{- /* Two relays on one port would each get some of the other's mounts. */}}
{{- range (lookup "storage.k8s.io/v1" "CSIDriver" "" "").items }}
{{- if and (ne .metadata.name $.Values.csi.driverName) (eq (dig "metadata" "annotations" "holdfast/relay-port" "" .) (toString $.Values.csi.relayPort)) }}
{{- fail (printf "the driver %s uses port %v: choose another csi.relayPort" .metadata.name $.Values.csi.relayPort) }}
{{- end }}
{{- end }}

{{- /* A StatefulSet stops its last pod first, whether or not the others are ready. */}}
{{- if and .Release.IsUpgrade (not .Values.server.upgradeWhileDegraded) }}
{{- $unready := "" }}
{{- range until (include "holdfast.pods" . | int) }}
{{- $name := printf "%s-%d" $.Release.Name . }}
{{- $ready := false }}
{{- range lookup "v1" "Pod" $.Release.Namespace $name | dig "status" "conditions" list }}
{{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not $ready }}
{{- $unready = $name }}
{{- else if $unready }}
{{- fail (printf "pod %s is not ready, so an upgrade that restarts %s could stop all claims: wait for it, or set server.upgradeWhileDegraded=true, and set it back afterward" $unready $name) }}
{{- end }}
{{- end }}
{{- end }}
