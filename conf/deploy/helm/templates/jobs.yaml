{{- $job := dict "root" . "values" .Values.jobs "isClient" true "secrets" (list "inner-password") }}
{{- $revision := include "quorate.revision" . }}
{{- range $script := list "setup" "rollout" }}
{{- $server := merge (dict "name" (printf "%s-%s" $.Release.Name $script) "component" $script "revision" $revision) $job }}
{{- if and (eq $script "setup") $.Values.gateway.enabled }}{{ $_ := set $server "secrets" (list "inner-password" "gateway-password") }}{{ end }}
{{- $pod := include "quorate.jobPod" $server }}
{{- /* A Job is immutable and runs once, so each revision has its own. */}}
{{- $_ := printf "%s-%s" $server.name (sha256sum $pod | trunc 8) | set $server "name" }}
---
# Not a post hook, which waits for ready pods. The gateway and new members need the setup for that, and a broken pod the rollout.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
  # Under Argo CD, a return to earlier values would otherwise find their completed Job.
  annotations:
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- /* The rollout is also a hook, so that Helm waits for it without --wait-for-jobs. */}}
{{- range $script, $hooks := dict "preflight" "pre-upgrade,pre-rollback" "rollout" "post-upgrade,post-rollback" }}
{{- $hook := merge (dict "name" (printf "%s-%s" $.Release.Name $script) "component" $script) $job }}
{{- if eq $script "preflight" }}
{{- /* It loads every file that a broker loads. */}}
{{- $_ := set $hook "secrets" (list "admin-password" "inner-password" "cluster-secret") }}
{{- $_ = set $hook "isClient" false }}
{{- $_ = set $hook "extras" $.Values.broker }}
{{- $_ = set $hook "upgrade" $ }}
{{- /* It runs before the chart generates the Secret. */}}
{{- if not (or $.Values.auth.secretName (lookup "v1" "Secret" $.Release.Namespace (printf "%s-auth" $.Release.Name))) }}
{{- $values := set (deepCopy $.Values) "auth" (dict "enabled" false) }}
{{- $_ = set $hook "root" (dict "Values" $values "Release" $.Release "Chart" $.Chart "Files" $.Files) }}
{{- end }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" $hook | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- if eq $script "preflight" }}
  backoffLimit: 0
  {{- end }}
  template:
    {{- include "quorate.jobPod" $hook | nindent 4 }}
{{- end }}
