{{- $policy := .Values.networkPolicy | default dict }}
{{- if ne (toString $policy.enabled) "false" }}
{{- $own := dict "app.kubernetes.io/name" "quorate" "app.kubernetes.io/instance" .Release.Name -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorate.metadata" (dict "root" . "name" .Release.Name "component" "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ toJson $own }}
  policyTypes: [Ingress]
  ingress:
    - from: {{ prepend ($policy.peers | default list) (dict "podSelector" (dict "matchLabels" $own)) | toJson }}
    # Metrics and probes.
    - ports: [{port: 5557}]
    - ports: [{port: 9876}, {port: 10909}, {port: 10911}, {port: 8081}, {port: 6875}]
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- if .Values.gateway.enabled }}
---
# The gateway has only client ports, in ranges that may include the brokers' Raft port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorate.metadata" (dict "root" . "name" (printf "%s-gateway" .Release.Name) "component" "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ merge (dict "app.kubernetes.io/component" "gateway") $own | toJson }}
  policyTypes: [Ingress]
  ingress:
    - {{ empty $policy.clients | ternary dict (dict "from" $policy.clients) | toJson }}
{{- end }}
{{- end }}
