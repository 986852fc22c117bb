{{/* A value as text. Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- define "quorate.text" -}}
{{ kindIs "string" . | ternary (toString .) (toJson .) }}
{{- end }}

{{/* A quoted value for `args` or `env`, in which Kubernetes expands no variable. */}}
{{- define "quorate.literal" -}}
{{ include "quorate.text" . | replace "$" "$$" | toJson }}
{{- end }}

{{/* Identifies a revision, also under `helm template`, where its number is always 1. */}}
{{- define "quorate.revision" -}}
{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8 }}
{{- end }}

{{/* The name of the Secret with the passwords, or nothing without authentication. */}}
{{- define "quorate.authSecret" -}}
{{- $auth := .Values.auth }}
{{- $isEnabled := $auth.enabled }}
{{- if not (kindIs "bool" $isEnabled) }}
  {{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-namesrv" .Release.Name) }}
  {{- $isEnabled = or $auth.secretName $auth.auditOnly (ne (dig "metadata" "annotations" "quorate/auth" "" $running) "disabled") }}
{{- end }}
{{- if $isEnabled }}{{ $auth.secretName | default (printf "%s-auth" .Release.Name) }}{{ end }}
{{- end }}

{{/* Not empty if each node runs a gateway. The default neither interrupts a running release, nor leaves a node without a gateway. */}}
{{- define "quorate.isPerNode" -}}
{{- $gateway := .Values.gateway }}
{{- $isPerNode := $gateway.perNode }}
{{- if not (kindIs "bool" $isPerNode) }}
  {{- $isPerNode = not (or $gateway.nodeSelector $gateway.tolerations (lookup "apps/v1" "Deployment" .Release.Namespace .Release.Name)) }}
{{- end }}
{{- if $isPerNode }}true{{ end }}
{{- end }}

{{- define "quorate.gatewayHost" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quorate.nameServers" -}}
{{- $set := printf "%s-namesrv" .Release.Name }}
{{- range $number := until (int .Values.nameServer.replicas) }}
{{- if $number }};{{ end }}{{ $set }}-{{ $number }}.{{ $set }}.{{ $.Release.Namespace }}.svc:9876
{{- end }}
{{- end }}

{{/* The templates below take a server: a dict of `root`, `name` and `component`. */}}

{{- define "quorate.selector" -}}
quorate/server: {{ .name }}
{{- end }}

{{/* Without versions, so that an upgrade restarts only the pods that it changes. */}}
{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{ include "quorate.selector" . }}
{{- end }}

{{- define "quorate.metadata" -}}
name: {{ .name }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "quorate.labels" . | nindent 2 }}
{{- with .annotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}
