# A detached route keeps its requests from its own backend, if its namespace may attach.
- settings: {policies: {}}
- Gateway infra/edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: &all {namespaces: {from: All}}}]}
- HTTPRoute site:
    parentRefs: [{name: edge, namespace: infra}]
    rules: [{backendRefs: &web [{name: web, port: 80}]}, {matches: [{path: {value: /admin/health}}], backendRefs: *web}]
- HTTPRoute admin: {parentRefs: [{name: edge, namespace: infra, sectionName: http}], rules: [{matches: [{path: {value: /admin}}], backendRefs: *web}]}
  annotations: {raftgate.internal/policies: key}
- RequestPolicy key: {authentication: {apiKey: {}}}
- GET http://shop.test/admin => guarded
- object RequestPolicy key /status/conditions/0/status == True
- patch Gateway infra/edge: {spec: {listeners: [{name: web, port: 80, protocol: HTTP, allowedRoutes: *all}]}}
- GET http://shop.test/admin => 500
- GET http://shop.test//Admin/x => 500
- GET http://shop.test/admin/health => to web
- GET http://shop.test/ => to web
- object RequestPolicy key /status/conditions/0/reason == TargetDetached
- object Event RequestPolicy/key /reason == GuardLost
- patch HTTPRoute site: {spec: {rules: [{backendRefs: [{name: admin, port: 80}]}]}}
- GET http://shop.test/admin => to admin
- patch Gateway infra/edge: {spec: {listeners: [{name: web, port: 80, protocol: HTTP}]}}
- resources Route == none
- object RequestPolicy key /status/conditions/0/reason == TargetDetached
- patch Gateway infra/edge: {spec: {listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: *all}]}}
- resources Route == k8s_shop_admin k8s_shop_site
- object RequestPolicy key /status/conditions/0/status == True
---
# A route that never had a listener is detached too.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute admin: {parentRefs: [{name: edge, sectionName: gone}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {raftgate.internal/policies: key}
- resources Route == k8s_shop_admin--_detached
- GET http://shop.test/ => 404
---
# A rule that cannot be served refuses if only its Service has a guard.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules: [{backendRefs: [{name: web, port: 80}]}, {matches: [{path: {type: RegularExpression, value: "/admin/(?!x).*"}}], backendRefs: [{name: admin, port: 80}]}]
- GET http://shop.test/admin/a => to web
- RequestPolicy key: {targetRefs: [{kind: Service, name: admin}], authentication: {apiKey: {}}}
- GET http://shop.test/admin/a => 500
---
# So does such a path of an Ingress.
- settings: {policies: {}, ingress: {class: x}}
- Ingress app:
    ingressClassName: x
    rules:
    - host: shop.test
      http:
        paths:
        - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
        - {path: "/admin/(?!x).*", pathType: ImplementationSpecific, backend: {service: {name: admin, port: {number: 80}}}}
  annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}
- GET http://shop.test/admin/a => to web
- RequestPolicy key: {targetRefs: [{kind: Service, name: admin}], authentication: {apiKey: {}}}
- GET http://shop.test/admin/a => 500
---
# Without `policies`, the targets of a guard are closed until it is read again or released.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- RequestPolicy key: {targetRefs: [{kind: Gateway, name: edge}], authentication: {apiKey: {}}, appliesTo: {exceptPaths: [/health]}}
- RequestPolicy small: {targetRefs: [{kind: Gateway, name: edge}], compression: {}}
- GET http://shop.test/ => guarded
- restart: {}
- GET http://shop.test/ => 500
- GET http://shop.test/health => to web
- problems => raftgate delete policy k8s_shop_key
- restart: {}
- GET http://shop.test/ => 500
- restart: {policies: {}}
- GET http://shop.test/ => guarded
- restart: {}
- GET http://shop.test/ => 500
- release: k8s_shop_key
- GET http://shop.test/ => to web
- problems == none
---
# Every near miss of the annotation refuses. The annotations of other programs do not.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: &app {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {konghq.com/policies: a, helm.sh/resource-policy: keep, checksum/raftgate-policies: a, raftgate.example.com/owner: a}
- GET http://shop.test/ => to web
- {HTTPRoute app: *app, annotations: {raftgate.io/policies: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {raftgate/policy: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {raftgaet.internal/policies: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {raftgate.internal/plicies: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {raftgate.internal.policies: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {raftgate-policies: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, annotations: {gateway.raftgate.io/request-policy: key}}
- GET http://shop.test/ => 500
- {HTTPRoute app: *app, labels: {raftgate.internal/policies: key}}
- GET http://shop.test/ => 500
- object HTTPRoute app /status => has the label
---
# A copy of a guarded rule is a hole, and a move to another Service is a loss.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [&main {name: main, backendRefs: [{name: web, port: 80}, {name: admin, port: 80, weight: 0}]}]}
- RequestPolicy key: {targetRefs: [{kind: HTTPRoute, name: app, sectionName: main}], authentication: {apiKey: {}}}
- object RequestPolicy key /status/conditions/0/status == True
- patch HTTPRoute app: {spec: {rules: [*main, {name: copy, matches: [{headers: [{name: x-canary, value: a}]}], backendRefs: [{name: admin, port: 80}]}]}}
- object RequestPolicy key /status/conditions/0/reason == GuardSkipped
- object Event RequestPolicy/key /message => x-canary
- status HTTPRoute app => GuardSkipped
- patch RequestPolicy key: {spec: {targetRefs: [{kind: Service, name: web}]}}
- object RequestPolicy key /status/conditions/0/status == True
- status HTTPRoute app => no GuardSkipped
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{name: admin, port: 80}]}]}}
- object Event RequestPolicy/key /reason == GuardLost
- object RequestPolicy key /status/conditions/0/status == False
---
# A guard without a network keeps serving, but is not ready.
- settings: {policies: {}}
- RequestPolicy office: {addresses: {}}
- resources Policy == k8s_shop_office
- object RequestPolicy office /status/conditions/0/reason == Ineffective
---
# gRPC-Web does not get around a GRPCRoute, although its Service has a resource for each protocol.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- GRPCRoute api: &spec {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- HTTPRoute site: *spec
- RequestPolicy key: {targetRefs: [{kind: GRPCRoute, name: api}], authentication: {apiKey: {}}}
- POST http://shop.test/shop.Cart/Add content-type:application/grpc => guarded
- POST http://shop.test/shop.Cart/Add content-type:application/json => 403
- POST http://shop.test/cart => to web
- object RequestPolicy key /status/conditions/0/status == True
