{{- if not .Values.existingSecret }}
{{- if .Values.external.nodes }}
{{- fail "external.nodes needs existingSecret, a Secret with the keys token and ca.crt" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "holdfast.metadata" (list . "" "server") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace .Release.Name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- /* An expiry would stop all pods, and protect nothing: the authority's key is discarded. */}}
  {{- $days := 36500 }}
  {{- $ca := genCA (print .Release.Name " authority") $days }}
  {{- $names := concat (include "holdfast.nodes" . | splitList ",") (list (printf "%s-web.%s.svc" .Release.Name .Release.Namespace) "localhost") }}
  {{- $web := genSignedCert .Release.Name (list "127.0.0.1") $names $days $ca }}
  secret: {{ randAlphaNum 48 | b64enc }}
  token: {{ print "holdfast_kubernetes_" (randAlphaNum 32) | b64enc }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $web.Cert }}
  tls.key: {{ b64enc $web.Key }}
  {{- end }}
{{- end }}
