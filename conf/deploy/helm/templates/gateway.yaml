{{- if .Values.gateway.enabled }}
{{- $gateway := .Values.gateway }}
{{- $isPerNode := include "quorate.isPerNode" . }}
{{- $server := dict "root" . "name" .Release.Name "component" "gateway" "values" $gateway "secrets" (list "gateway-password") -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
  annotations: {{ toJson $gateway.service.annotations }}
spec:
  type: {{ $gateway.service.type }}
  {{- if $isPerNode }}
  # A gateway then fails only together with its clients.
  internalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "quorate.selector" $server | nindent 4 }}
  ports:
    - {name: remoting, port: 9876}
    - {name: grpc, port: 8081}
    # A block of 8 ports serves four broker IDs. The leader has ID 0, and each member one more.
    {{- range .Values.groups }}
    {{- $first := int .gatewayPort }}
    {{- range gt (int $.Values.replicas) 3 | ternary 16 8 | until }}
    - {name: port-{{ add $first . }}, port: {{ add $first . }}}
    {{- end }}
    {{- end }}
---
{{- if $isPerNode }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
spec:
  # A node's gateway stops only when its successor is ready.
  updateStrategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
{{- else }}
{{ include "quorate.budget" $server }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate.metadata" $server | nindent 2 }}
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
{{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $server | nindent 6 }}
  template:
    metadata:
      {{- include "quorate.podMetadata" $server | nindent 6 }}
    spec:
      {{- include "quorate.pod" $server | nindent 6 }}
      {{- if not $isPerNode }}
      {{- include "quorate.placement" $server | nindent 6 }}
      {{- else if not $gateway.tolerations }}
      tolerations: [{operator: Exists}]
      {{- end }}
      {{- with $gateway.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      containers:
        - name: gateway
          {{- include "quorate.container" $server | nindent 10 }}
          command: [quorate, gateway]
          args:
            - --namesrvAddr=$(NAMESRV_ADDR)
            - --listen=0.0.0.0:9876
            - --grpc-port=8081
            - --http=0.0.0.0:5557
            - --advertise={{ $gateway.advertise | default (include "quorate.gatewayHost" .) }}
            # The Service can send each connection to another pod, so all pods need the same ports.
            {{- range .Values.groups }}
            - --pin={{ .name }}={{ .gatewayPort }}
            {{- end }}
            {{- range $gateway.extraArgs }}
            - {{ include "quorate.literal" . }}
            {{- end }}
            {{- include "quorate.tlsArgs" $server | nindent 12 }}
          env:
            {{- include "quorate.env" $server | nindent 12 }}
          ports:
            - {name: remoting, containerPort: 9876}
            - {name: grpc, containerPort: 8081}
            - {name: http, containerPort: 5557}
          {{- include "quorate.probes" $server | nindent 10 }}
          # The Service needs a moment to stop sending connections to this pod.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          volumeMounts:
            {{- include "quorate.mounts" $server | nindent 12 }}
{{- end }}
