# docs/operate/kubernetes.md has the procedures. Every object is named after the release.

image:
  # Required. Build conf/deploy/Dockerfile, and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# brokerClusterName.
clusterName: DefaultCluster

# The Raft groups. The gateway serves each on 16 ports from its gatewayPort. Clients cache these ports, so never change one.
groups:
  - {name: broker-a, gatewayPort: 20000}
  - {name: broker-b, gatewayPort: 20016}
  - {name: broker-c, gatewayPort: 20032}

# Groups that are drained. An upgrade removes a running group only if it is listed here.
retiredGroups: []

# Members of each group: 1, 3, 5 or 7. An upgrade adds or removes members. A group of one stops during each update.
replicas: 3

# required: a node runs at most one member of a group, and one name server. Use preferred only for tests.
antiAffinity: required

zones:
  # Spread each group over at least three zones, and pass the zone to the broker as ROCKETMQ_ZONE.
  # The chart then creates a ClusterRole that can read nodes.
  enabled: false
  nodeLabel: topology.kubernetes.io/zone

auth:
  # Authentication and authorization. Default: on, unless an upgrade finds a release that runs without them.
  enabled:
  # Names a Secret with the keys admin-password, inner-password, cluster-secret and, for the gateway, gateway-password.
  # Default: the chart generates RELEASE-auth. Set it under a tool that uses `helm template`, such as Argo CD.
  secretName: ""
  # Log denials instead of enforcing them.
  auditOnly: false

networkPolicy:
  # Admits only the release's own pods to the Raft port and the HA port.
  enabled: true
  # Who may reach the client ports and the console, as in the `from` of a NetworkPolicy. Default: everyone.
  clients: []
  # Who else may reach every port, such as a standby in another release.
  peers: []

tls:
  # Names a Secret with the keys tls.crt, tls.key and ca.crt. The servers reload it when it changes.
  secretName: ""
  # enforcing rejects plaintext clients; permissive accepts them.
  mode: enforcing
  # Whether the servers use TLS to each other.
  internal: true
  # The name that the servers expect in the certificate. Default: RELEASE.NAMESPACE.svc, the gateway's Service.
  serverName: ""

broker:
  # Further broker settings, such as autoCreateTopicEnable: false.
  config: {}
  # Sources of environment variables, such as [{secretRef: {name: bucket-keys}}].
  envFrom: []
  # Further volumes and their mounts, as in a pod: a key file, a private CA, or a directory that all replicas share.
  # The Job that validates the settings mounts them too, so a claim must be ReadWriteMany.
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount:
    # For the ServiceAccount RELEASE-broker, such as eks.amazonaws.com/role-arn.
    annotations: {}
  storage:
    size: 100Gi
    # Default: the cluster's default StorageClass.
    className: ""
  resources:
    requests: {cpu: "1", memory: 2Gi}
    # The limit includes the page cache, which serves recent messages.
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []

nameServer:
  replicas: 3
  # Further name server settings.
  config: {}
  storage:
    size: 1Gi
    className: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []

gateway:
  enabled: true
  # Runs a gateway on each node, and connects each client to the one on its own node, for a failover in about a second.
  # If tolerations is empty, these gateways tolerate every taint. A client on a node without a gateway cannot connect.
  # Default: on, unless nodeSelector or tolerations is set, or an upgrade finds a release with shared gateways.
  perNode:
  # The number of shared gateways. Ignored with perNode.
  replicas: 2
  # With perNode, choose a class above the applications', so that a full node also gets its gateway.
  priorityClassName: ""
  service:
    type: ClusterIP
    annotations: {}
  # The host name or IP address at which clients reach the Service. Default: RELEASE.NAMESPACE.svc.
  advertise: ""
  # Further options of `quorate gateway`, such as --threads=2.
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []

console:
  # It is read-only without authentication.
  enabled: false
  # Host names under which browsers reach the console, besides its Service and localhost.
  hosts: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# The Jobs that set up and update the groups.
jobs:
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  nodeSelector: {}
  tolerations: []

# For every server. Changing an annotation causes a rolling restart.
podAnnotations: {}
# Environment variables, such as TZ or QUORATE_LOG_FORMAT.
env: {}
