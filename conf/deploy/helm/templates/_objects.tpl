{{/* Objects that several servers have. Each template takes a server, as in _pod.tpl. */}}

{{- define "quorate.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  # Otherwise pods that cannot become ready block the drain of their nodes.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
{{- end }}

{{/* A StatefulSet up to its pod template. */}}
{{- define "quorate.statefulSet" -}}
{{- $storage := .values.storage -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" . | nindent 2 }}
  annotations:
    quorate/revision: {{ include "quorate.revision" .root | quote }}
    # _checks.tpl and preflight.sh compare these with the values of an upgrade.
    quorate/storage: {{ include "quorate.storage" $storage | quote }}
    quorate/auth: {{ include "quorate.authStage" .root }}
    quorate/tls: {{ include "quorate.tlsStage" .root }}
spec:
  serviceName: {{ .name }}
  replicas: {{ .replicas }}
  # No replica is ready until a majority runs.
  podManagementPolicy: Parallel
  # The rollout Job replaces the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $storage.size }}}
{{- end }}

{{/* Servers must find each other before they are ready. */}}
{{- define "quorate.headlessService" -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: remoting, port: {{ .port }}}
    - {name: http, port: 5557}
{{- end }}

{{/* The pod template of a Job that runs the script named by `component`. */}}
{{- define "quorate.jobPod" -}}
{{- $values := .root.Values }}
{{- $names := list }}
{{- range $values.groups }}{{ $names = append $names .name }}{{ end -}}
metadata:
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- if ne .component "setup" }}
  serviceAccountName: {{ .root.Release.Name }}-{{ .component }}
  {{- end }}
  # bash ignores SIGTERM as the first process, and the Job of a superseded upgrade must stop at once.
  terminationGracePeriodSeconds: 1
  {{- include "quorate.pod" . | nindent 2 }}
  containers:
    - name: {{ .component }}
      {{- include "quorate.container" . | nindent 6 }}
      {{- include "quorate.script" (list .root .component) | nindent 6 }}
      env:
        {{- include "quorate.env" . | nindent 8 }}
        - {name: RELEASE, value: {{ quote .root.Release.Name }}}
        - {name: NAMESPACE, value: {{ quote .root.Release.Namespace }}}
        - {name: CLUSTER_NAME, value: {{ quote $values.clusterName }}}
        - {name: GROUP_NAMES, value: {{ join " " $names | quote }}}
        - {name: RETIRED_NAMES, value: {{ join " " $values.retiredGroups | quote }}}
        - {name: REPLICAS, value: {{ quote $values.replicas }}}
        {{- if eq .component "preflight" }}
        {{- $broker := include "quorate.brokerArgs" (dict "root" .root "values" $values.broker "group" (first $names)) }}
        {{- $namesrv := include "quorate.namesrvArgs" (dict "root" .root "values" $values.nameServer) }}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_INDEX, value: "0"}
        - {name: BROKER_SETTINGS, value: {{ fromYamlArray $broker | toJson | toJson }}}
        - {name: NAMESRV_SETTINGS, value: {{ fromYamlArray $namesrv | toJson | toJson }}}
        - {name: TARGET, value: {{ include "quorate.target" .upgrade | include "quorate.literal" }}}
        {{- end }}
        {{- with .revision }}
        - {name: JOB_REVISION, value: {{ quote . }}}
        {{- end }}
      volumeMounts:
        {{- if eq .component "preflight" }}
        - {name: data, mountPath: /var/lib/quorate}
        {{- end }}
        {{- include "quorate.mounts" . | nindent 8 }}
        {{- if and (include "quorate.authSecret" .root) (has "gateway-password" .secrets) }}
        - {name: secret, mountPath: /run/secret, readOnly: true}
        {{- end }}
{{- end }}
