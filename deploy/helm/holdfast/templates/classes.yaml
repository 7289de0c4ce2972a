{{- $labels := include "holdfast.labels" (list . "controller") }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: {{ .Values.csi.driverName }}, labels: {{ $labels }}, annotations: {holdfast/relay-port: {{ quote .Values.csi.relayPort }}}}
spec:
  attachRequired: false
  fsGroupPolicy: File # the driver applies it, to the top directory only
{{- with .Values.storageClass }}
{{- if .enabled }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $.Release.Name }}
  labels: {{ $labels }}
  annotations: {storageclass.kubernetes.io/is-default-class: {{ quote .default }}}
provisioner: {{ $.Values.csi.driverName }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
mountOptions: {{ toJson .mountOptions }}
{{- with .parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
  {{- end }}
{{- end }}
{{- if $.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ $.Release.Name }}
  labels: {{ $labels }}
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"} # for this driver
driver: {{ $.Values.csi.driverName }}
deletionPolicy: {{ .reclaimPolicy }}
{{- end }}
{{- end }}
{{- end }}
