{{/*
Parts of a pod. Each template takes a server: a dict of `root`, `name`, `component`, `values` (its section of the values),
`secrets` (the keys that it needs from the Secret with the passwords), and for a broker `group` and `hasZone`. `extras` is the section with the
user's envFrom and volumes, and `isClient` omits the TLS key.
*/}}

{{- define "quorate.podMetadata" -}}
labels:
  {{- include "quorate.labels" . | nindent 2 }}
{{- with .root.Values.podAnnotations }}
annotations:
  {{- range $key, $value := . }}
  {{ quote $key }}: {{ include "quorate.text" $value | toJson }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a list of the root and the name of a file in scripts/. */}}
{{- define "quorate.script" -}}
{{- $files := (first .).Files -}}
command:
  - bash
  - -c
  - |
    {{- print ($files.Get "scripts/common.sh") ($files.Get (printf "scripts/%s.sh" (last .))) | trim | nindent 4 }}
  - {{ last . }}
{{- end }}

{{- define "quorate.container" -}}
{{- $image := .root.Values.image -}}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
resources: {{ toJson .values.resources }}
{{- with (.extras).envFrom }}
envFrom: {{ toJson . }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The servers and mqadmin read these, so `kubectl exec POD -- mqadmin` needs no options. */}}
{{- define "quorate.env" -}}
{{- $values := .root.Values -}}
- {name: NAMESRV_ADDR, value: {{ include "quorate.nameServers" .root | quote }}}
{{- if and (include "quorate.authSecret" .root) .secrets }}
- {name: QUORATE_CREDENTIALS_FILE, value: /run/quorate/credentials.yml}
{{- end }}
{{- if $values.tls.secretName }}
- name: JAVA_OPT
  # Brokers register their pod's IP address, which no certificate can list.
  value: >-
    -Dtls.enable={{ $values.tls.internal }} -Dtls.client.trustCertPath=/run/tls/ca.crt
    -Dtls.client.serverName={{ $values.tls.serverName | default (include "quorate.gatewayHost" .root) }}
{{- end }}
{{- range $name, $value := $values.env }}
- {name: {{ quote $name }}, value: {{ include "quorate.literal" $value }}}
{{- end }}
{{- end }}

{{- define "quorate.tlsArgs" -}}
{{- if .root.Values.tls.secretName -}}
- tls.server.mode={{ .root.Values.tls.mode }}
- tls.server.certPath=/run/tls/tls.crt
- tls.server.keyPath=/run/tls/tls.key
{{- end }}
{{- end }}

{{/* The arguments that brokers and name servers share. */}}
{{- define "quorate.serverArgs" -}}
{{- include "quorate.tlsArgs" . }}
{{- if (include "quorate.authSecret" .root) }}
- --configFile=/run/quorate/secrets.conf
- authenticationEnabled=true
- authAuditOnly={{ .root.Values.auth.auditOnly }}
{{- end }}
{{- if and (ne (include "quorate.authStage" .root) "enforcing") (not (hasKey .values.config "trustedAddresses")) }}
{{- /* The Jobs have no fixed addresses, so only authentication can tell them from other pods. */}}
- trustedAddresses=0.0.0.0/0,::/0
{{- end }}
{{- range $key, $value := .values.config }}
- {{ printf "%s=%s" $key (include "quorate.text" $value) | include "quorate.literal" }}
{{- end }}
{{- end }}

{{- define "quorate.namesrvArgs" -}}
- httpPort=5557
{{ include "quorate.serverArgs" . }}
{{- end }}

{{/* The container must define POD_IP and POD_INDEX. */}}
{{- define "quorate.brokerArgs" -}}
{{- $values := .root.Values }}
{{- $set := printf "%s-%s" .root.Release.Name .group }}
{{- $peers := list }}
{{- range until (int $values.replicas) }}
{{- $peers = printf "n%d-%s-%d.%s.%s.svc:10913" . $set . $set $.root.Release.Namespace | append $peers }}
{{- end -}}
- brokerClusterName={{ $values.clusterName }}
- brokerName={{ .group }}
- brokerIP1=$(POD_IP)
- grpcServerPort=8081
- metricsExporterType=PROM
- enableDLegerCommitLog=true
- dLegerGroup={{ .group }}
- dLegerSelfId=n$(POD_INDEX)
- dLegerPeers={{ join ";" $peers }}
{{- if (include "quorate.authSecret" .root) }}
- authorizationEnabled=true
{{- end }}
{{ include "quorate.serverArgs" . }}
{{- end }}

{{- define "quorate.mounts" -}}
- {name: prepared, mountPath: /run/quorate, readOnly: true}
{{- if .root.Values.tls.secretName }}
- {name: tls, mountPath: /run/tls, readOnly: true}
{{- end }}
{{- range (.extras).extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "quorate.probes" -}}
# /livez also passes during a long recovery, so no startup probe is needed.
livenessProbe:
  httpGet: {path: /livez, port: http}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: http}
  periodSeconds: 5
  timeoutSeconds: 2
  {{- if eq .component "gateway" }}
  # A new group rejects the gateway until the setup Job has created its user there.
  failureThreshold: 12
  {{- end }}
{{- end }}

{{/* Everything in a pod's spec but its containers and its placement. */}}
{{- define "quorate.pod" -}}
{{- $values := .root.Values }}
{{- $hasSecrets := and (include "quorate.authSecret" .root) .secrets -}}
automountServiceAccountToken: {{ has .component (list "preflight" "rollout") }}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- if or $hasSecrets .hasZone }}
initContainers:
  - name: prepare
    {{- include "quorate.container" . | nindent 4 }}
    {{- include "quorate.script" (list .root "prepare") | nindent 4 }}
    {{- if .hasZone }}
    env:
      - {name: ZONE_LABEL, value: {{ quote $values.zones.nodeLabel }}}
      - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    {{- end }}
    volumeMounts:
      - {name: prepared, mountPath: /run/quorate}
      {{- if $hasSecrets }}
      - {name: secret, mountPath: /run/secret, readOnly: true}
      {{- end }}
      {{- if .hasZone }}
      - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
{{- end }}
volumes:
  - {name: prepared, emptyDir: {medium: Memory}}
  {{- if eq .component "preflight" }}
  - {name: data, emptyDir: {medium: Memory}}
  {{- end }}
  {{- range (.extras).extraVolumes }}
  - {{ toJson . }}
  {{- end }}
  {{- if $hasSecrets }}
  - name: secret
    secret:
      secretName: {{ include "quorate.authSecret" .root | quote }}
      items:
        {{- range .secrets }}
        - {key: {{ . }}, path: {{ . }}}
        {{- end }}
  {{- end }}
  {{- with $values.tls.secretName }}
  - name: tls
    secret:
      secretName: {{ quote . }}
      items:
        - {key: ca.crt, path: ca.crt}
        {{- if not $.isClient }}
        - {key: tls.crt, path: tls.crt}
        - {key: tls.key, path: tls.key}
        {{- end }}
  {{- end }}
  {{- if .hasZone }}
  # Only the init container gets the token.
  - name: account
    projected:
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - configMap: {name: kube-root-ca.crt}
  {{- end }}
{{- end }}

{{/* A gateway's placement is only preferred, so that a rolling update can add a pod. */}}
{{- define "quorate.placement" -}}
{{- $values := .root.Values }}
{{- $selector := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $isGateway := eq .component "gateway" -}}
affinity:
  podAntiAffinity:
    {{- if and (eq $values.antiAffinity "required") (not $isGateway) }}
    requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
    {{- end }}
{{- if $values.zones.enabled }}
topologySpreadConstraints:
  - topologyKey: {{ quote $values.zones.nodeLabel }}
    labelSelector: {{ toJson $selector }}
    maxSkew: 1
    whenUnsatisfiable: {{ $isGateway | ternary "ScheduleAnyway" "DoNotSchedule" }}
    {{- if eq .component "broker" }}
    # With two zones, one would hold a majority.
    minDomains: 3
    {{- end }}
{{- end }}
{{- end }}
