{{/* The rules that values.schema.json cannot express. */}}

{{- define "quorate.storage" -}}
size={{ .size }} className={{ .className }}
{{- end }}

{{- define "quorate.authStage" -}}
{{ if not (include "quorate.authSecret" .) }}disabled{{ else if .Values.auth.auditOnly }}audit-only{{ else }}enforcing{{ end }}
{{- end }}

{{- define "quorate.tlsStage" -}}
{{- with .Values.tls }}
{{- if not .secretName }}disabled{{ else if not .internal }}clients-only{{ else }}{{ .mode }}{{ end }}
{{- end }}
{{- end }}

{{/* What an upgrade or a rollback leads to, as JSON: the storage of each StatefulSet, and the stages of security. */}}
{{- define "quorate.target" -}}
{{- $storage := dict "namesrv" (include "quorate.storage" .Values.nameServer.storage) }}
{{- range .Values.groups }}{{ $_ := include "quorate.storage" $.Values.broker.storage | set $storage .name }}{{ end }}
{{- $auth := dict "to" (include "quorate.authStage" .) "order" (list "disabled" "audit-only" "enforcing") }}
{{- $tls := dict "to" (include "quorate.tlsStage" .) "order" (list "disabled" "clients-only" "permissive" "enforcing") }}
{{- dict "storage" $storage "retired" .Values.retiredGroups "stages" (dict "auth" $auth "tls" $tls) | toJson }}
{{- end }}

{{- define "quorate.checkValues" -}}
{{- $values := .Values }}
{{- if not $values.image.repository }}
  {{- fail "image.repository is not set; build conf/deploy/Dockerfile, push it, and add --set image.repository=REGISTRY/quorate" }}
{{- end }}
{{- if and $values.tls.secretName (eq $values.tls.mode "enforcing") (not $values.tls.internal) }}
  {{- fail "with tls.internal=false, servers with tls.mode=enforcing reject each other; set tls.mode=permissive" }}
{{- end }}
{{- if and (or $values.auth.auditOnly $values.auth.secretName) (not (include "quorate.authSecret" .)) }}
  {{- fail "auth.enabled=false contradicts auth.auditOnly and auth.secretName; remove those" }}
{{- end }}
{{- if or (gt (len .Release.Name) 42) (not (regexMatch "^[a-z][a-z0-9-]*$" .Release.Name)) }}
  {{- fail (printf "the release name %q also names a Service; use up to 42 letters, digits and hyphens, and start with a letter" .Release.Name) }}
{{- end }}

{{- $names := list }}
{{- $ports := dict }}
{{- range $values.groups }}
  {{- if has .name $names }}
    {{- fail (printf "groups: %s is listed twice" .name) }}
  {{- else if has .name (list "namesrv" "gateway" "console" "grpc" "preflight" "rollout" "setup") }}
    {{- fail (printf "groups: the chart uses the name %s for another object; choose another name" .name) }}
  {{- else if has .name $values.retiredGroups }}
    {{- fail (printf "%s is in both groups and retiredGroups; remove it from one of them" .name) }}
  {{- else if gt (add (len $.Release.Name) (len .name)) 51 }}
    {{- fail (printf "groups: the StatefulSet name %s-%s exceeds 52 characters; shorten the group's or the release's name" $.Release.Name .name) }}
  {{- end }}
  {{- $names = append $names .name }}
  {{- if $values.gateway.enabled }}
    {{- if not .gatewayPort }}
      {{- fail (printf "groups: %s has no gatewayPort; choose an unused multiple of 16, such as 20048" .name) }}
    {{- else if hasKey $ports (toString .gatewayPort) }}
      {{- fail (printf "groups: %s and %s both have gatewayPort %v; give the new group another one" (get $ports (toString .gatewayPort)) .name .gatewayPort) }}
    {{- end }}
    {{- $_ := set $ports (toString .gatewayPort) .name }}
  {{- end }}
{{- end }}

{{- $owners := dict
  "brokerClusterName" "clusterName" "brokerName" "groups" "dLegerGroup" "groups" "dLegerPeers" "replicas" "namesrvAddr" "nameServer.replicas"
  "authenticationEnabled" "auth.enabled" "authorizationEnabled" "auth.enabled" "initAuthenticationUser" "auth.secretName"
  "innerClientAuthenticationCredentials" "auth.secretName" "clusterSecret" "auth.secretName" "authAuditOnly" "auth.auditOnly"
  "tls.server.mode" "tls.mode" "tls.enable" "tls.internal" "tls.server.certPath" "tls.secretName" "tls.server.keyPath" "tls.secretName" }}
{{- $fixed := list "brokerIP1" "dLegerSelfId" "enableDLegerCommitLog" "listenPort" "grpcServerPort" "httpPort" "metricsExporterType"
  "metricsPromExporterHost" "metricsPromExporterPort" "storePathRootDir" "storePathCommitLog" "kvConfigPath" }}
{{- range $section := list "broker" "nameServer" }}
  {{- range $key, $_ := (get $values $section).config }}
    {{- if hasKey $owners $key }}
      {{- fail (printf "%s.config.%s: the chart sets this key; use the value %s" $section $key (get $owners $key)) }}
    {{- else if has $key $fixed }}
      {{- fail (printf "%s.config.%s: the chart's probes, Services and volumes depend on this key; remove it" $section $key) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $volumes := list }}
{{- range $values.broker.extraVolumes }}
  {{- if has .name (concat $volumes (list "data" "prepared" "secret" "tls" "account")) }}
    {{- fail (printf "broker.extraVolumes: the pod already has a volume %s; choose another name" .name) }}
  {{- end }}
  {{- $volumes = append $volumes .name }}
{{- end }}
{{- range $values.broker.extraVolumeMounts }}
  {{- if not (has .name $volumes) }}
    {{- fail (printf "broker.extraVolumeMounts: there is no volume %s; add it to broker.extraVolumes" .name) }}
  {{- end }}
{{- end }}
{{- range list "NAMESRV_ADDR" "JAVA_OPT" "QUORATE_CREDENTIALS_FILE" "HOME" }}
  {{- if hasKey $values.env . }}{{ fail (printf "env.%s: the chart sets this variable; remove it" .) }}{{ end }}
{{- end }}
{{- end }}

{{/*
Rejects an upgrade that would harm the running cluster, before Helm records a revision. A rollback renders no template, and
`helm template` sees no cluster, so scripts/preflight.sh applies the same rules.
*/}}
{{- define "quorate.checkUpgrade" -}}
{{- $target := include "quorate.target" . | fromJson }}
{{- $kept := concat $target.retired (keys $target.storage) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $annotations := .metadata.annotations | default dict }}
{{- if and (hasKey $annotations "quorate/storage") (eq (get .metadata.labels "app.kubernetes.io/instance") $.Release.Name) }}
  {{- $set := .metadata.name }}
  {{- $group := trimPrefix (printf "%s-" $.Release.Name) $set }}
  {{- if not (has $group $kept) }}
    {{- fail (printf "groups no longer lists %s, whose messages would become unreachable; run `mqadmin drainGroup -g %s --wait`, then add it to retiredGroups" $group $group) }}
  {{- end }}

  {{- $section := eq $group "namesrv" | ternary "nameServer" "broker" }}
  {{- $storage := get $target.storage $group }}
  {{- if and (ne $storage (get $annotations "quorate/storage")) (not (has $group $.Values.retiredGroups)) }}
    {{- fail (printf "%s.storage differs from that of %s (%s), and Kubernetes cannot change a StatefulSet's volumes; enlarge its PersistentVolumeClaims, run `kubectl delete statefulset %s --cascade=orphan`, and repeat the upgrade" $section $set (get $annotations "quorate/storage") $set) }}
  {{- end }}

  {{- range $subject, $stage := $target.stages }}
    {{- $from := get $annotations (printf "quorate/%s" $subject) }}
    {{- $to := $stage.to }}
    {{- $path := printf " %s " (join " " $stage.order) }}
    {{- if not (or (eq $from $to) (contains (printf " %s %s " $from $to) $path) (contains (printf " %s %s " $to $from) $path)) }}
      {{- fail (printf "%s cannot go from %s to %s in one upgrade, because old and new pods would reject each other; the stages are %s (see \"Secure a running release\" in docs/operate/kubernetes.md)" $subject $from $to (join ", " $stage.order)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
