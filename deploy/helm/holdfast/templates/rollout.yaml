{{- /*
A StatefulSet stops its last pod first, whether or not the others are ready, and ignores disruption
budgets. This policy holds it to the budget, whoever has changed the StatefulSet, and also if a pod
fails in the middle of a rollout. The controller tries again by itself.
*/}}
{{- if and .Values.admissionPolicy.enabled (not .Values.external.nodes) (not .Values.server.upgradeWhileDegraded) }}
{{- $name := printf "rollout.%s.%s" .Release.Name .Values.csi.driverName | lower }}
{{- $labels := include "holdfast.labels" (list . "server") }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  failurePolicy: Ignore # an error must not keep a broken pod from being replaced
  paramKind: {apiVersion: policy/v1, kind: PodDisruptionBudget}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
    objectSelector: {matchLabels: {{ $labels }}}
  matchConditions:
    - name: by-statefulset
      expression: "request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'"
    - name: ready
      expression: "oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')"
  validations:
    - expression: "params.status.disruptionsAllowed > 0"
      message: "another server pod is not ready, so stopping this one could stop all claims: the rollout continues once that pod is ready. If that pod needs the new settings, delete it"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  policyName: {{ $name }}
  paramRef: {name: {{ .Release.Name }}, namespace: {{ quote .Release.Namespace }}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
{{- end }}
