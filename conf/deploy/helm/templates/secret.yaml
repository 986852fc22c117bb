{{- if and (include "quorate.authSecret" .) (not .Values.auth.secretName) }}
{{- $name := include "quorate.authSecret" . }}
{{- $saved := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- /* The volumes outlast the release, and their users have these passwords. */}}
{{- $annotations := dict "helm.sh/resource-policy" "keep" -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorate.metadata" (dict "root" . "name" $name "component" "auth" "annotations" $annotations) | nindent 2 }}
# `helm template` cannot read the saved passwords. Applying its new ones must fail instead of locking the servers out.
immutable: true
data:
  {{- range list "admin-password" "inner-password" "cluster-secret" "gateway-password" }}
  {{ . }}: {{ get $saved . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
