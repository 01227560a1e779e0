# docs/kubernetes.md explains the installation. values.schema.json refuses unknown keys.

# Built from cluster/Dockerfile, and pushed to your registry.
image: raftgate
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The three nodes that store the configuration.
voters:
  storage: 5Gi
  storageClassName: ""
  # A node is ready before the others reach it again, whose DNS may keep its old address for 30 s.
  minReadySeconds: 40
  workers: 2
  resources: {requests: {cpu: 250m, memory: 256Mi}}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  env: []

# The ephemeral nodes that serve the clients. Without them, the voters do.
proxies:
  enabled: true
  # A fixed number replaces the autoscaler, which needs a metrics server.
  replicas: null
  minReplicas: 2
  # With the three voters, these are 100 nodes.
  maxReplicas: 97
  # The autoscaler's target, as a percentage of the CPU request.
  targetCPU: 70
  workers: 2
  resources: {requests: {cpu: "1", memory: 256Mi}}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  env: []

# The time for which a stopping pod still accepts requests, until load balancers have noticed. Up to 30s.
shutdownDelay: 5s
# Further tables for every node's file, as TOML.
config: ""

# The Service for the listeners `default` and `https`, which serve routes from the admin API.
service:
  type: LoadBalancer
  annotations: {}

certificates:
  # A Job creates the certificates and the tokens, and a CronJob renews the certificates.
  enabled: true
  days: 90
  schedule: "17 3 * * *"

# The Discovery `k8s`, through which services follow pods.
discovery:
  enabled: true
  # The namespaces to read. If there are any, the chart grants Roles in these instead of a ClusterRole.
  namespaces: []
  via: Pod
  allowedNetworks: []
  # The unsupported fields of objects that count as absent, such as Gateway.spec.defaultScope.
  ignoreFields: []

# The controller for Gateway API. It needs `discovery`.
gateway:
  enabled: true
  # Defaults to the release's name.
  className: ""
  # These apply to the Service of each Gateway.
  serviceType: LoadBalancer
  externalTrafficPolicy: Local
  proxyProtocol: false
  trustedProxies: []

# The controller for Ingresses: see docs/ingress.md. It needs `discovery`.
ingress:
  enabled: false
  # Defaults to the release's name, and the chart then creates the IngressClass. Another class must already exist.
  className: ""
  # With `Auto`, only the Ingresses of the chart's own class get the address. The other values are `Always` and `Never`.
  status: Auto
  # The Secret for hosts without a certificate, as NAMESPACE/NAME.
  defaultCertificate: ""
  hostnames: []
  ignoreAnnotations: []
  authHosts: []
  # Set this to false if ingress-nginx runs without --enable-ssl-passthrough.
  sslPassthrough: true
  # Whether a guarded ImplementationSpecific path such as /admin also covers /admin.php, unlike in ingress-nginx.
  keepGuardedPrefixes: true
  proxyProtocol: false
  trustedProxies: []
  # The Service NAME-ingress.
  service:
    type: LoadBalancer
    annotations: {}

# Needs the Prometheus operator and `certificates`.
serviceMonitor:
  enabled: false
  labels: {}
