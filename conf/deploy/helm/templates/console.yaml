{{- if .Values.console.enabled }}
{{- $name := printf "%s-console" .Release.Name }}
{{- $server := dict "root" . "name" $name "component" "console" "values" .Values.console "secrets" list -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
spec:
  selector:
    {{- include "quorate.selector" $server | nindent 4 }}
  ports:
    - {name: console, port: 6875}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
spec:
  # Sessions are in the memory of one process.
  replicas: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" $server | nindent 6 }}
  template:
    metadata:
      {{- include "quorate.podMetadata" $server | nindent 6 }}
    spec:
      {{- include "quorate.pod" $server | nindent 6 }}
      containers:
        - name: console
          {{- include "quorate.container" $server | nindent 10 }}
          command: [quorate, console]
          args:
            - --listen=0.0.0.0:6875
            {{- if ne (include "quorate.authStage" .) "enforcing" }}
            - --read-only
            {{- end }}
            {{- range concat (list $name (printf "%s.%s.svc" $name .Release.Namespace)) .Values.console.hosts }}
            - --allow-host={{ . }}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - --https-cert=/run/tls/tls.crt
            - --https-key=/run/tls/tls.key
            {{- end }}
          env:
            {{- include "quorate.env" $server | nindent 12 }}
          ports:
            - {name: console, containerPort: 6875}
          readinessProbe:
            httpGet: {path: /, port: console, scheme: {{ empty .Values.tls.secretName | ternary "HTTP" "HTTPS" }}}
          volumeMounts:
            {{- include "quorate.mounts" $server | nindent 12 }}
{{- end }}
