# docs/guides/kubernetes.md explains the installation. values.schema.json refuses unknown keys.

# Built from cluster/Dockerfile, and pushed to your registry.
image: raftgate
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Whether to leave users and groups to OpenShift, and to grant the right that it requires. With null, the chart detects OpenShift.
openshift: null
# In a dual-stack cluster, PreferDualStack gives the Services for clients and all Gateways an address of each family.
ipFamilyPolicy: ""

# The three nodes that store the configuration.
voters:
  storage: 5Gi
  storageClassName: ""
  # The pause between two voters in an upgrade. It covers the 30 s for which DNS may keep a restarted voter's old address.
  minReadySeconds: 40
  workers: 2
  # A limit below one of these requests needs a lower request too.
  resources: {requests: {cpu: 250m, memory: 256Mi}}
  nodeSelector: {}
  tolerations: []
  # These two replace the defaults, which prefer different nodes and zones. A constraint's `labelSelector` defaults to the pods.
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  # The fields of these two replace those of the chart, and null removes one. Repeat `drop: [ALL]` in your own `capabilities`.
  podSecurityContext: {}
  securityContext: {}
  # `env` is another name for `extraEnv`.
  env: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount:
    annotations: {}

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
  # These have the same meaning as for the voters.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  podSecurityContext: {}
  securityContext: {}
  env: []
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount:
    annotations: {}

# The time for which a stopping pod still accepts requests, until load balancers have noticed. Up to 30s.
shutdownDelay: 5s
# Further tables for every node's file, as TOML.
config: ""

# Whether all HTTPS listeners also serve HTTP/3, and all Services have their ports for UDP too. The load balancers must support that.
http3: false

# The senders of PROXY headers for all Gateways, Ingresses and Listeners that list none. Empty allows private addresses and trustedProxies.
proxyProtocolFrom: []

# The Service for the listeners `default` and `https`, which serve routes from the admin API.
service:
  type: LoadBalancer
  loadBalancerClass: ""
  annotations: {}
  # Further ports, for listeners in `config`, such as {name: dns, port: 53, targetPort: 5353, protocol: UDP}.
  extraPorts: []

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
  # With null, the chart creates the GatewayClass if Gateway API is installed, which `helm template` cannot see.
  createClass: null
  # These apply to the Service of each Gateway.
  serviceType: LoadBalancer
  loadBalancerClass: ""
  externalTrafficPolicy: Local
  proxyProtocol: false
  # Only private addresses and trustedProxies may send PROXY headers, unless the senders are listed:
  # proxyProtocolFrom: [203.0.113.0/24]
  trustedProxies: []

# The controller for Ingresses: see docs/guides/ingress.md. It needs `discovery`.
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
  # Only private addresses and trustedProxies may send PROXY headers, unless the senders are listed:
  # proxyProtocolFrom: [203.0.113.0/24]
  trustedProxies: []
  # The Service NAME-ingress.
  service:
    type: LoadBalancer
    loadBalancerClass: ""
    annotations: {}

# RequestPolicies, BackendPolicies and Consumers as Kubernetes objects. They need `gateway` or `ingress`.
policies:
  enabled: false
  # Further rights of namespaces, as in {namespaces: [shop], use: [Scripts, Host/login.example.com], limits: {resources: 100}}.
  grants: []

# Whether this release owns the definitions of those objects. Set it to false in a second release.
crds:
  enabled: true

# Needs the Prometheus operator and `certificates`.
serviceMonitor:
  enabled: false
  labels: {}
