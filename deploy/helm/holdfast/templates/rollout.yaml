{{- /*
A StatefulSet stops its last pod first, whether or not the others are ready, and ignores disruption
budgets. This policy holds it to the budget in every rollout, and also if a pod fails in the middle of
one. The controller tries again by itself.

Both objects are kept, and do nothing without the budget. Once the last binding with such a parameter
is deleted, an API server sees no more changes of budgets until it restarts (kubernetes#130887).
*/}}
{{- if and .Values.admissionPolicy.enabled (not .Values.external.nodes) }}
{{- $name := printf "rollout.%s.%s.%s" .Release.Name .Release.Namespace .Values.csi.driverName | lower }}
{{- $labels := include "holdfast.labels" (list . "server") }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  failurePolicy: Ignore # an error must not keep a broken pod from being replaced
  paramKind: {apiVersion: policy/v1, kind: PodDisruptionBudget}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}}
    objectSelector: {matchLabels: {{ $labels }}}
  matchConditions:
    - name: enabled
      expression: {{ not .Values.server.upgradeWhileDegraded | quote }}
    - name: by-statefulset
      expression: "request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'"
    - name: ready
      expression: "oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')"
  validations:
    # No pods are expected if the StatefulSet has been scaled to zero.
    - expression: "params.status.disruptionsAllowed > 0 || params.status.expectedPods == 0"
      message: "another server pod is not ready, so stopping this one could stop all claims: the rollout continues once that pod is ready. If that pod needs the new settings, delete it"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  policyName: {{ $name }}
  paramRef: {name: {{ .Release.Name }}, namespace: {{ quote .Release.Namespace }}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
{{- end }}
