# The defaults use SQLite, with all executors on one node. See docs/kubernetes.md.
image:
  repository: localhost/leasehold
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterName: leasehold
leaseProfile: wan
ipv6: false  # whether a pod's primary address is IPv6

# Left empty, each Secret is generated at the first install.
secrets:
  tls: ""     # has tls.crt, tls.key and ca.crt
  tokens: ""  # has join, admin and caller
  store: ""   # optional and never generated; mounted at /etc/leasehold/store in managers and executors

# For SQLite stores. The volumes must not be network file systems.
storage:
  className: ""
  managerSize: 1Gi
  oplogSize: 10Gi

networkPolicy:
  enabled: true
  # Peers that may reach gateways. Default: this namespace, or anybody if gateway.serviceType is LoadBalancer or NodePort.
  callers: null
  members: []     # peers that may reach managers, such as services that use the library
  monitoring: []  # peers that may reach every HTTP port

# In each of the three sections:
#   image     a tag for this role alone; default: image.tag
#   config    keys of docs/configuration.md
#   env       more environment variables, which `config` can use as $(NAME)
#   pod       more fields of the pod's spec, such as nodeSelector or serviceAccountName
#   sidecars  containers that start before the process and stop after it, such as a bridged application
manager:
  image: {tag: ""}
  replicas: 1
  config:
    store.url: sqlite:/var/lib/leasehold/manager.db
    cluster.shard_count: 1024
    tls.client_auth: required
  resources: {requests: {cpu: 250m, memory: 128Mi}}
  env: []
  pod: {}
  sidecars: []

executor:
  image: {tag: ""}
  replicas: 3
  # These two set executor.handoff_grace and executor.stop_drain. A pod gets their sum plus 25 s to stop.
  handoffGraceSeconds: 10
  # How long a stopping pod serves on while its shards move, at most 3600. 0 hands all of them over at once.
  drainSeconds: 60
  config:
    oplog.url: sqlite:/var/lib/leasehold/oplogs
    tls.client_auth: required
  resources: {requests: {cpu: 500m, memory: 256Mi}}
  env: []
  pod: {}
  sidecars: []

gateway:
  image: {tag: ""}
  replicas: 2
  serviceType: ClusterIP
  tunnels: {enabled: false, serviceType: LoadBalancer}  # opens port 7492 to executors anywhere; see docs/tunnels.md
  config: {}
  resources: {requests: {cpu: 250m, memory: 128Mi}}
  env: []
  pod: {}
  sidecars: []
