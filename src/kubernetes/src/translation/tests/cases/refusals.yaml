# A guarded rule with a look-ahead refuses its requests, in every spelling, and keeps its precedence.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute shop:
    parentRefs: [{name: edge}]
    rules:
    - matches: [{path: {type: RegularExpression, value: "/admin/(?!public).*"}}]
      filters: [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Policy, name: login}}]
      backendRefs: [{name: admin, port: 80}]
    - matches: [{path: {type: RegularExpression, value: "/.*"}}, {path: {type: Exact, value: /admin/logo}}]
      backendRefs: [{name: web, port: 80}]
- GET http://shop.test/admin/x => 500
- GET http://shop.test//admin/x => 400
- GET http://shop.test/ADMIN/x => 400
- GET http://shop.test/admin/logo => to web
- GET http://shop.test/other => to web
- report HTTPRoute shop => look-around
- problems => HTTPRoute shop/shop has a rule that is not served
---
# An expression in Go's syntax is served. An open rule with a look-ahead stops no other.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- HTTPRoute shop:
    parentRefs: [{name: edge}]
    rules:
    - matches: [{path: {type: RegularExpression, value: '/admin/[\w-.]+'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Policy, name: login}}]
      backendRefs: [{name: admin, port: 80}]
- GET http://shop.test/admin/a-b.c => guarded
- problems => no HTTPRoute
- HTTPRoute open: {parentRefs: [{name: edge}], rules: [{matches: [{path: {type: RegularExpression, value: "/(?!api).*"}}], backendRefs: [{name: admin, port: 80}]}]}
- GET http://shop.test/api => to web
- report HTTPRoute open => UnsupportedValue
- problems => HTTPRoute shop/open
- delete HTTPRoute open
- problems => no HTTPRoute
---
# A route whose name is taken, or that has an invalid host, still refuses its requests.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- resource: {kind: Route, name: k8s_shop_taken, spec: {hostnames: [other.test]}}
- HTTPRoute taken: {parentRefs: [{name: edge}], rules: [{matches: [{path: {value: /a}}], filters: &login [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Policy, name: login}}], backendRefs: [{name: admin, port: 80}]}]}
- GET http://shop.test/a => 500
- report HTTPRoute taken => Conflicted
- HTTPRoute hosts: {parentRefs: [{name: edge}], hostnames: [shop.test, "a..b"], rules: [{matches: [{path: {value: /b}}], filters: *login, backendRefs: [{name: admin, port: 80}]}]}
- GET http://shop.test/b => 500
- GET http://other.test/b => to web
---
# A listener without its certificate keeps its host from a broader one.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: any, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}
    - {name: admin, port: 443, protocol: HTTPS, hostname: admin.test, tls: {certificateRefs: [{name: missing}]}}
- HTTPRoute all: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- GET https://admin.test/ => closed
- GET https://shop.test/ => to web
---
# A refused Ingress also refuses other spellings.
- Ingress open: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: &web {service: {name: web, port: {number: 80}}}}]}}]}
- Ingress admin: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /admin, pathType: Prefix, backend: *web}]}}]}
  annotations: {nginx.ingress.kubernetes.io/configuration-snippet: "deny all;"}
- GET http://shop.test/admin => 500
- GET http://shop.test//admin => 400
- GET http://shop.test/ => to web
