{{- /* A relay trusts every privileged port of its node's loopback address. */}}
{{- if .Values.admissionPolicy.enabled }}
{{- $name := printf "%s.%s" .Release.Name .Values.csi.driverName | lower }}
{{- $label := "pod-security.kubernetes.io/enforce" }}
{{- $exempt := append .Values.admissionPolicy.exemptNamespaces .Release.Namespace }}

{{- /* A new policy must not keep a network plugin or a monitor from replacing its pods. */}}
{{- if not (lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicy" "" $name) }}
{{- $affected := list }}
{{- range $pod := (lookup "v1" "Pod" "" "").items }}
{{- $refused := $pod.spec.hostNetwork }}
{{- range $pod.spec.volumes }}
{{- $refused = or $refused .nfs (contains "nfs" (dig "csi" "driver" "" .)) }}
{{- end }}
{{- if and $refused (not (has $pod.metadata.namespace $exempt)) }}
{{- $affected = append $affected $pod.metadata.namespace | uniq }}
{{- end }}
{{- end }}
{{- range $affected }}
{{- if eq (lookup "v1" "Namespace" "" . | dig "metadata" "labels" $label "") "privileged" }}
{{- $affected = without $affected . }}
{{- end }}
{{- end }}
{{- with $affected }}
{{- fail (printf "pods in %s have host networking or an inline NFS volume, so they could reach all claims, and the chart would refuse their successors: if you trust them, add these namespaces to admissionPolicy.exemptNamespaces" (join ", " .)) }}
{{- end }}
{{- end }}
{{- $remedy := printf "have an administrator add the namespace to admissionPolicy.exemptNamespaces of the release %s" .Release.Name }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{ include "holdfast.labels" (list . "relay") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    # These fields of a pod cannot be changed later.
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: {{ toJson $exempt }}}
        - {key: {{ $label }}, operator: NotIn, values: [privileged]}
  validations:
    - expression: "!object.spec.?hostNetwork.orValue(false)"
      message: "a pod with host networking could reach all claims: {{ $remedy }}"
      reason: Forbidden
    - expression: "!object.spec.?volumes.orValue([]).exists(v, has(v.nfs) || has(v.csi) && v.csi.driver.contains('nfs'))"
      message: "an inline NFS volume could reach all claims: use a claim, or {{ $remedy }}"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{ include "holdfast.labels" (list . "relay") }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
