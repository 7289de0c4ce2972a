# docs/clouds/run-in-kubernetes.md explains the choices.

image:
  # Required: the registry that has the images holdfast and holdfast-csi.
  registry: ""
  tag: ""                  # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []          # such as [{name: registry}]

# A Secret to use instead of the one that the chart generates. It is required with `external`, and
# with tools that only render the chart, such as Argo CD. docs/clouds/helm-chart.md lists its keys.
existingSecret: ""

# If `nodes` lists the data nodes of an existing cluster, the chart installs only the driver.
external:
  nodes: []                # such as [10.0.0.11, 10.0.0.12, 10.0.0.13]

# The Holdfast volume that holds all claims, with any keys of a volume in a cluster file, such as
# `size`. They apply when the volume is created; afterward use `holdfast volume set`.
volume:
  name: main

server:
  # 3, 5, 2 (which adds a witness), or 1 for a trial. It cannot be changed later.
  copies: 3
  # The pods' own disks. Choose a class of local volumes, because Holdfast replicates by itself.
  storage:
    className: ""          # default: the cluster's default class
    size: 100Gi
    witnessSize: 2Gi
  # Pods never share a node. With DoNotSchedule they must also be spread evenly over the zones.
  zoneSpread: ScheduleAnyway
  # The shortest heartbeat interval of a new cluster. Leave it: the nodes lengthen it when needed.
  tick: 20ms
  # Allow an upgrade that may stop a second pod. Claims wait while the majority is down.
  upgradeWhileDegraded: false
  # More keys for the nodes' configuration file, such as `cache` or `log`.
  config: {}
  # Set no CPU limit, because throttling delays heartbeats.
  # A node fits itself into any memory limit from 256Mi.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  priorityClassName: system-cluster-critical
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  # For files that the cluster's settings name, such as the credentials of backups.
  extraVolumes: []
  extraVolumeMounts: []

# A Service for NFS clients that do not use the driver. If you enable it after the installation,
# also run `holdfast volume set main --node-port 2049`.
nfsService:
  enabled: false
  type: ClusterIP
  annotations: {}

csi:
  # A second release needs its own name and port. Neither can be changed later.
  driverName: csi.holdfast
  relayPort: 649
  controller:
    replicas: 2
    priorityClassName: system-cluster-critical
    nodeSelector: {}
    tolerations: []
  # The nodes whose pods can use claims.
  node:
    kubeletDir: /var/lib/kubelet
    priorityClassName: system-node-critical
    nodeSelector: {kubernetes.io/os: linux}
    tolerations: [{operator: Exists}]
  # For each container of the driver, except the relay, which carries all of a node's file data.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  relayResources:
    requests: {cpu: 100m, memory: 32Mi}
  sidecars:
    provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
    resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
    snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
    registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.0

# The StorageClass and the VolumeSnapshotClass, which are named after the release. Before you change
# its policy or parameters, delete the StorageClass. Existing claims keep theirs.
storageClass:
  enabled: true
  default: false
  reclaimPolicy: Delete
  parameters: {}           # uid, gid, mode, files, clients, opsPerSecond, bytesPerSecond, burst, audit
  mountOptions: []

# Limits the connections to the chart's pods, if the cluster's network plugin enforces policies. Each
# list holds peers of a NetworkPolicy, in addition to the chart's own namespace.
networkPolicy:
  enabled: true
  # Port 7420: remote administrators, and clusters that mirror to this one.
  peers: []
  # Port 7422, which needs no login.
  metrics: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  # Port 7423: browsers, and the relays, which connect from the nodes' addresses. The chart does not
  # know those, so an empty list admits everyone. The port needs a login or a token.
  web: []                  # such as [{ipBlock: {cidr: 10.0.0.0/24}}]

# Refuses new pods with host networking or an inline NFS volume, which could reach all claims. Also
# keeps a rollout from stopping a second server pod.
admissionPolicy:
  enabled: true
  # Also exempt are the chart's namespace, and those labeled pod-security.kubernetes.io/enforce=privileged.
  exemptNamespaces: [kube-system]

# A PodMonitor and a PrometheusRule are installed if the cluster has the Prometheus Operator.
monitoring:
  labels: {}               # those by which your Prometheus selects them
