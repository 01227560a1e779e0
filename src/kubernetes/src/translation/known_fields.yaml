# The fields of each kind's spec that the translation understands. A list has one entry, which describes
# all its elements. `any` is a value that a later step validates, and `map` is an object of strings.
parts:
  reference: &reference {group: text, kind: text, namespace: text, name: text, sectionName: text, port: port}
  namespaces: &namespaces
    from: text
    selector: {matchLabels: map, matchExpressions: [{key: text, operator: text, values: [text]}]}
  listeners: &listeners
  - name: text
    hostname: text
    port: port
    protocol: text
    tls: {mode: text, certificateRefs: [*reference], options: map}
    allowedRoutes: {namespaces: *namespaces, kinds: [{group: text, kind: text}]}
  clients: &clients
    validation: {mode: text, caCertificateRefs: [*reference]}
  conditions: &conditions [{type: any, name: any, value: any}]
  modifier: &modifier {set: [{name: any, value: any}], add: [{name: any, value: any}], remove: any}
  path: &path {type: any, replaceFullPath: any, replacePrefixMatch: any}
  filters: &filters
  - type: text
    requestHeaderModifier: *modifier
    responseHeaderModifier: *modifier
    requestMirror: {backendRef: *reference, percent: any, fraction: {numerator: any, denominator: any}}
    requestRedirect: {scheme: any, hostname: any, path: *path, port: any, statusCode: any}
    urlRewrite: {hostname: any, path: *path}
    cors: {allowOrigins: any, allowCredentials: any, allowMethods: any, allowHeaders: any, exposeHeaders: any, maxAge: any}
    externalAuth:
      protocol: any
      backendRef: *reference
      grpc: any
      http: {path: any, allowedHeaders: any, allowedResponseHeaders: any}
      forwardBody: {maxSize: port}
    extensionRef: *reference
  backends: &backends [{group: text, kind: text, namespace: text, name: text, port: port, weight: any, filters: *filters}]
  session: &session
    type: any
    absoluteTimeout: any
    cookie: {name: any, path: any, lifetimeType: any}
    header: {name: any}
    # These are the fields of 1.6.
    sessionName: any
    idleTimeout: any
    cookieConfig: {lifetimeType: any}
  ingressBackend: &ingressBackend {service: {name: text, port: {name: text, number: port}}, resource: any}

GatewayClass: {controllerName: text, description: any, parametersRef: any}
Gateway:
  gatewayClassName: text
  listeners: *listeners
  addresses: [{type: text, value: text}]
  infrastructure: {labels: map, annotations: map, parametersRef: any}
  allowedListeners: {namespaces: *namespaces}
  tls:
    backend: {clientCertificateRef: *reference}
    frontend: {default: *clients, perPort: [{port: port, tls: *clients}]}
ListenerSet: {parentRef: *reference, listeners: *listeners}
HTTPRoute:
  parentRefs: [*reference]
  hostnames: [text]
  rules:
  - name: any
    matches: [{path: {type: any, value: any}, method: any, headers: *conditions, queryParams: *conditions}]
    filters: *filters
    backendRefs: *backends
    timeouts: {request: any, backendRequest: any}
    retry: {codes: any, attempts: any, backoff: any}
    sessionPersistence: *session
GRPCRoute:
  parentRefs: [*reference]
  hostnames: [text]
  rules:
  - name: any
    matches: [{method: {type: any, service: any, method: any}, headers: *conditions}]
    filters: *filters
    backendRefs: *backends
    sessionPersistence: *session
TLSRoute: {parentRefs: [*reference], hostnames: [text], rules: [{name: any, backendRefs: *backends}]}
TCPRoute: {parentRefs: [*reference], rules: [{name: any, backendRefs: *backends}]}
UDPRoute: {parentRefs: [*reference], rules: [{name: any, backendRefs: *backends}]}
ReferenceGrant: {from: [*reference], to: [*reference]}
BackendTLSPolicy:
  targetRefs: [*reference]
  validation:
    hostname: text
    caCertificateRefs: [*reference]
    wellKnownCACertificates: text
    subjectAltNames: [{type: text, hostname: text, uri: text}]
  # The keys belong to other implementations, which is the purpose of this field.
  options: map
Ingress:
  ingressClassName: text
  defaultBackend: *ingressBackend
  tls: [{hosts: [text], secretName: text}]
  rules: [{host: text, http: {paths: [{path: text, pathType: text, backend: *ingressBackend}]}}]
