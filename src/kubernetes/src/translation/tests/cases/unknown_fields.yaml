# An unknown field stops its listener, which keeps its host.
- Gateway edge: &edge
    gatewayClassName: ours
    listeners:
    - {name: any, port: 80, protocol: HTTP}
    - {name: admin, port: 80, protocol: HTTP, hostname: admin.test, filters: {requests: [{type: ExternalAuth}]}}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- GET http://admin.test/ => 404
- GET http://shop.test/ => to web
- report Gateway edge => `spec.listeners[1].filters` is not supported
- problems => Gateway.spec.listeners.filters
---
# An administrator can accept the loss of a field.
- settings: {ignoreFields: [Gateway.spec.listeners.filters, HTTPRoute.spec.rules.later]}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP, filters: {requests: []}}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{later: 1, backendRefs: [{name: web, port: 80}]}]}
- GET http://shop.test/ => to web
- problems => no Gateway
---
# An address with an unknown field gets no load balancer, unless the value is the API server's default.
- settings: {gateway: {pods: gateway/proxies}}
- Gateway edge: {gatewayClassName: ours, addresses: [{routability: Cluster}], listeners: &http [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- report Gateway edge => `spec.addresses[0].routability` is not supported
- report Service edge-raftgate => null
- GET http://shop.test/ => closed
- defaults:
    components:
      schemas:
        gateway:
          x-kubernetes-group-version-kind: [{kind: Gateway}]
          properties: {spec: {properties: {addresses: {items: {allOf: [{$ref: "#/components/schemas/address"}]}}}}}
        address:
          properties: {routability: {default: Public}, reach: {default: {}, properties: {zones: {default: All}}}}
- report Service edge-raftgate => null
- Gateway edge: {gatewayClassName: ours, addresses: [{routability: Public, reach: {zones: All}}], listeners: *http}
- report Service edge-raftgate => LoadBalancer
- GET http://shop.test/ => to web
- Gateway edge: {gatewayClassName: ours, addresses: [{reach: {zones: One}}], listeners: *http}
- GET http://shop.test/ => closed
---
# A spec that cannot be read does not become an empty one.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- HTTPRoute admin: {parentRefs: [{name: edge}], hostnames: [admin.test], rules: unreadable}
- GET http://admin.test/a => 500
- GET http://shop.test/a => to web
- report HTTPRoute admin => `spec.rules` has the wrong type
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}, {name: other, port: eighty, protocol: HTTP}]}
- GET http://shop.test/a => to web
- report Gateway edge => `spec.listeners[1].port` has the wrong type
- Gateway edge: {gatewayClassName: ours, tls: {frontend: 1}, listeners: [{name: http, port: 80, protocol: HTTP}]}
- GET http://shop.test/a => closed
---
# A field of a backend, a grant or a BackendTLSPolicy stops the rules that depend on it.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80, later: 1}]}]}
- GET http://shop.test/ => 500
- Service other/web: {ports: [{port: 80}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, namespace: other, port: 80}]}]}
- ReferenceGrant other/all: {from: &from [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], to: [{kind: Service, later: 1}]}
- GET http://shop.test/ => 500
- ReferenceGrant other/all: {from: *from, to: [{kind: Service}]}
- GET http://shop.test/ => to web
- BackendTLSPolicy other/web: {targetRefs: [{name: web}], validation: {hostname: web.test, wellKnownCACertificates: System, pins: [a]}}
- GET http://shop.test/ => 500
- report BackendTLSPolicy other/web => `spec.validation.pins`
---
# A TLSRoute with an unknown field keeps its host.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}]}
- TLSRoute all: {parentRefs: [{name: edge}], hostnames: ["*.test"], rules: [{backendRefs: [{name: web, port: 80}]}]}
- TLSRoute admin: {parentRefs: [{name: edge}], hostnames: [admin.test], rules: [{filters: [], backendRefs: [{name: admin, port: 80}]}]}
- GET tls://admin.test/ => closed
- GET tls://shop.test/ => to web
