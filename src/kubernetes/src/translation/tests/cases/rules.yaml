# Matches, and their precedence within a route and between routes.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute old:
    parentRefs: &edge [{name: edge}]
    rules:
    - {matches: [{path: {type: PathPrefix, value: /a}}], backendRefs: &web [{name: web, port: 80}]}
    - matches:
      - {path: {type: Exact, value: /a/exact}}
      - {path: {value: /a}, method: POST}
      - {path: {value: /a}, headers: [{name: x-role, value: admin}]}
      - {path: {value: /a}, queryParams: [{type: RegularExpression, name: id, value: "[0-9]+"}]}
      backendRefs: &admin [{name: admin, port: 80}]
- GET http://shop.test/a/b => to web
- GET http://shop.test/ab => 404
- GET http://shop.test/a/exact => to admin
- GET http://shop.test/a/exact/b => to web
- POST http://shop.test/a => to admin
- GET http://shop.test/a x-role:admin => to admin
- GET http://shop.test/a x-role:guest => to web
- GET http://shop.test/a?id=1 => to admin
- GET http://shop.test/a?id=x => to web
- HTTPRoute new: {parentRefs: *edge, rules: [{matches: [{path: {value: /a}}, {path: {value: /a/longer}}], backendRefs: *admin}]}
- GET http://shop.test/a => to web
- GET http://shop.test/a/longer => to admin
- patch HTTPRoute new: {spec: {hostnames: [shop.test]}}
- GET http://shop.test/a => to admin
- GET http://other.test/a/longer => to web
---
# Filters, weights, timeouts, retries and sessions.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - name: all
      timeouts: {request: 10s, backendRequest: 2s}
      retry: {codes: [503], attempts: 2, backoff: 100ms}
      sessionPersistence: {sessionName: id, type: Cookie, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
      backendRefs:
      - {group: "", kind: Service, namespace: shop, name: web, port: 80, weight: 3}
      - {name: admin, port: 80, weight: 0, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: upgrade, value: a}, {name: X-A, value: b}]}}]}
    - matches: [{path: {value: /headers}}]
      filters:
      - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Connection, value: a}, {name: X-A, value: b}], add: [{name: X-B, value: c}], remove: [Upgrade, X-C]}}
      - {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: connection, value: a}, {name: X-D, value: d}]}}
      - {type: URLRewrite, urlRewrite: {hostname: inner.test, path: {type: ReplaceFullPath, replaceFullPath: "/{a}"}}}
      - {type: RequestMirror, requestMirror: {backendRef: {name: admin, port: 80}, percent: 10}}
      - {type: CORS, cors: {allowOrigins: ["https://a.test"], allowCredentials: true, allowMethods: [GET], allowHeaders: [X-A], exposeHeaders: [X-D], maxAge: 5}}
      backendRefs: &web [{name: web, port: 80}]
    - matches: [{path: {value: /moved}}]
      filters: [{type: RequestRedirect, requestRedirect: {scheme: https, hostname: new.test, port: 8443, statusCode: 301, path: {type: ReplaceFullPath, replaceFullPath: "/{b}"}}}]
    - matches: [{path: {value: /old}}]
      filters:
      - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}
      - {type: RequestMirror, requestMirror: {backendRef: {name: admin, port: 80}, fraction: {numerator: 1, denominator: 3}}}
      backendRefs: *web
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- resource Route k8s_shop_app /rules/0 == {backendRefs:[{name:k8s_shop_web_80,weight:3},{filters:[{requestHeaderModifier:{set:[{name:X-A,value:b}]},type:RequestHeaderModifier}],name:k8s_shop_admin_80,weight:0}],name:all,retry:{attempts:2,backoff:100ms,codes:[503]},sessionPersistence:{absoluteTimeout:1h,cookie:{lifetimeType:Permanent,name:id},type:Cookie},timeouts:{backendRequest:2s,request:10s}}
- resource Route k8s_shop_app /rules/1/filters == [{requestHeaderModifier:{add:[{name:X-B,value:c}],remove:[X-C],set:[{name:X-A,value:b}]},type:RequestHeaderModifier},{responseHeaderModifier:{add:[{name:X-D,value:d}]},type:ResponseHeaderModifier},{type:URLRewrite,urlRewrite:{hostname:inner.test,path:{replaceFullPath:/%7Ba%7D,type:ReplaceFullPath}}},{requestMirror:{backendRef:{name:k8s_shop_admin_80},percent:10},type:RequestMirror},{cors:{allowCredentials:true,allowHeaders:[X-A],allowMethods:[GET],allowOrigins:[https://a.test],exposeHeaders:[X-D],maxAge:5},type:CORS}]
- resource Route k8s_shop_app /rules/2/filters == [{requestRedirect:{hostname:new.test,path:{replaceFullPath:/%7Bb%7D,type:ReplaceFullPath},port:8443,scheme:https,statusCode:301},type:RequestRedirect}]
- resource Route k8s_shop_app /rules/3/filters == [{type:URLRewrite,urlRewrite:{path:{replacePrefixMatch:/new,type:ReplacePrefixMatch}}},{requestMirror:{backendRef:{name:k8s_shop_admin_80},fraction:{denominator:3,numerator:1}},type:RequestMirror}]
- GET http://shop.test/ => to web
- GET http://shop.test/moved => 301
# A missing mirror is dropped, and a route without rules responds with 500.
- delete Service admin
- status HTTPRoute app == edge[Accepted !ResolvedRefs(BackendNotFound)]
- resource Route k8s_shop_app => no RequestMirror
- GET http://shop.test/old => to web
- patch HTTPRoute app: {spec: {rules: []}}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- GET http://shop.test/ => 500
---
# The status names the first invalid rule and its field.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}, {name: edge, port: 81}]
    rules:
    - &good {backendRefs: &web [{name: web, port: 80}]}
    - &auth {matches: [{path: {value: /auth}}], filters: [{type: ExternalAuth, externalAuth: {}}], backendRefs: *web}
    - &slow {matches: [{path: {value: /slow}}], timeouts: {request: soon}, backendRefs: *web}
- status HTTPRoute app == edge[Accepted ResolvedRefs PartiallyInvalid(UnsupportedValue)] edge[!Accepted(NoMatchingParent) ResolvedRefs]
- "object HTTPRoute app /status/parents/0/conditions/2/message == Dropped Rule: /rules/1/filters: ExternalAuth supports only the `protocol` HTTP"
- GET http://shop.test/auth => 500
- GET http://shop.test/slow => 500
- GET http://shop.test/ => to web
- patch HTTPRoute app: {spec: {rules: [*good, *good, *slow]}}
- "problems => HTTPRoute shop/app has a rule that is not served (1 in all): /rules/2/timeouts/request: "
- patch HTTPRoute app: {spec: {rules: [*good, {matches: [{path: {value: /later}}, {later: 1, path: {value: /too}}], backendRefs: *web}]}}
- "problems => /rules/1: `spec.rules[1].matches[1].later` is not supported"
- GET http://shop.test/later => 500
- GET http://shop.test/ => to web
- patch HTTPRoute app: {spec: {rules: [*auth, *slow]}}
- status HTTPRoute app == edge[!Accepted(UnsupportedValue) ResolvedRefs] edge[!Accepted(NoMatchingParent) ResolvedRefs]
- patch HTTPRoute app: {spec: {rules: [*good]}}
- status HTTPRoute app => edge[Accepted ResolvedRefs]
- problems == none
- patch HTTPRoute app: {spec: {later: 1}}
- GET http://shop.test/ => 500
- patch HTTPRoute app: {spec: {later: null, hostnames: ["a..b"]}}
- status HTTPRoute app => edge[!Accepted(UnsupportedValue) ResolvedRefs]
- resources Route == none
# A route without a listener is not the controller's problem.
- HTTPRoute app: {parentRefs: [{name: edge, port: 81}], rules: [*auth]}
- problems == none
---
# A rule with an invalid expression is skipped only if it cannot guard access.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - {backendRefs: &web [{name: web, port: 80}]}
    - matches: [{path: {type: RegularExpression, value: "/open/(?!a).*"}}]
      filters: [{type: URLRewrite}, {type: CORS}, {type: ResponseHeaderModifier}, {type: RequestMirror, requestMirror: {backendRef: {name: web, port: 80}}}]
      backendRefs: [{name: web, port: 80}, {name: admin, port: 80, weight: 0}]
    - {matches: [{path: {type: RegularExpression, value: "/none/(?!a).*"}}]}
    - {matches: [{path: {type: RegularExpression, value: "/zero/(?!a).*"}}], backendRefs: [{name: web, port: 80, weight: 0}]}
    - {matches: [{path: {type: RegularExpression, value: "/edit/(?!a).*"}}], filters: &edit [{type: RequestHeaderModifier}], backendRefs: *web}
    - {matches: [{path: {type: RegularExpression, value: "/deep/(?!a).*"}}], backendRefs: [{name: web, port: 80, filters: *edit}]}
    - {matches: [{path: {type: RegularExpression, value: "/flaw/(?!a).*"}}], later: 1, backendRefs: *web}
- GET http://shop.test/open/b => to web
- GET http://shop.test/none/b => 500
- GET http://shop.test/zero/b => 500
- GET http://shop.test/edit/b => 500
- GET http://shop.test/deep/b => 500
- GET http://shop.test/flaw/b => 500
---
# A policy must be offered to the route's namespace.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - {backendRefs: &web [{name: web, port: 80}]}
    - {matches: [{path: {value: /a}}], filters: &own [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Policy, name: own}}], backendRefs: *web}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(RefNotPermitted)]
- resource Route k8s_shop_app /rules/1 == {filters:[{policy:{name:k8s_shop_app_unresolved_own},type:Policy}],matches:[{path:{value:/a}}]}
- GET http://shop.test/a => 500
- GET http://shop.test/b => to web
- resource: {kind: Policy, name: own, spec: {authentication: {apiKey: {}}, offeredTo: [other]}}
- GET http://shop.test/a => 500
- resource: {kind: Policy, name: own, spec: {authentication: {apiKey: {}}, offeredTo: [shop]}}
- GET http://shop.test/a => guarded
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- patch HTTPRoute app: {spec: {rules: [{filters: [{type: ExtensionRef, extensionRef: {group: other, kind: Policy, name: own}}], backendRefs: *web}]}}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(InvalidKind)]
- GET http://shop.test/ => 500
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{name: web, port: 80, filters: [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Script, name: own}}]}]}]}}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(InvalidKind)]
- GET http://shop.test/ => 500
---
# GRPCRoutes. They can share a host with an HTTPRoute.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- GRPCRoute api:
    parentRefs: [{name: edge}]
    hostnames: [api.test]
    rules:
    - {matches: [{method: {type: Exact, service: shop.Cart, method: Add}, headers: [{name: x-role, value: admin}]}], backendRefs: [{name: admin, port: 80}]}
    - {matches: [{method: {service: shop.Cart}}], backendRefs: [{name: web, port: 80}]}
- status GRPCRoute api == edge[Accepted ResolvedRefs]
- resource GRPCRoute k8s_shop_api == {hostnames:[api.test],listeners:[k8s_shop_edge_http],rules:[{backendRefs:[{name:k8s_shop_admin_80_grpc}],matches:[{headers:[{name:x-role,value:admin}],method:{method:Add,service:shop.Cart,type:Exact}}]},{backendRefs:[{name:k8s_shop_web_80_grpc}],matches:[{method:{service:shop.Cart}}]}]}
- resource Service k8s_shop_web_80_grpc /protocol == h2c
- POST http://api.test/shop.Cart/Add content-type:application/grpc x-role:admin => to admin
- POST http://api.test/shop.Cart/List content-type:application/grpc x-role:admin => to web
- POST http://api.test/shop.Other/Add content-type:application/grpc => 404
- HTTPRoute app: {parentRefs: [{name: edge}], hostnames: [api.test], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- GET http://api.test/shop.Cart/Add x-role:admin => to web
- POST http://api.test/shop.Cart/Add content-type:application/grpc x-role:admin => to admin
---
# TCPRoutes and TLSRoutes. A BackendTLSPolicy applies only if the gateway has decrypted the connection.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: tcp, port: 5432, protocol: TCP}
    - {name: pass, port: 443, protocol: TLS, tls: {mode: Passthrough}}
    - {name: end, port: 8443, protocol: TLS, tls: {certificateRefs: [{name: tls}]}}
- TCPRoute db: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: admin, port: 80, weight: 2}]}]}
- TLSRoute app: {parentRefs: [{name: edge}], hostnames: [shop.test], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status TCPRoute db == edge[Accepted ResolvedRefs]
- status TLSRoute app == edge[Accepted ResolvedRefs]
- resource TCPRoute k8s_shop_db == {listeners:[k8s_shop_edge_tcp],rules:[{backendRefs:[{name:k8s_shop_admin_80_tcp,weight:2}]}]}
- resource TLSRoute k8s_shop_app == {hostnames:[shop.test],listeners:[k8s_shop_edge_end,k8s_shop_edge_pass],rules:[{backendRefs:[{name:k8s_shop_web_80_tcp}]}]}
- resource Service k8s_shop_web_80_tcp == {discovery:{service:shop/web:80,source:k8s},protocol:tcp}
- GET tcp://any.test:5432/ => to admin
- GET tls://shop.test/ => to web
- GET tls://other.test/ => closed
- BackendTLSPolicy both: {targetRefs: [{name: web}, {name: admin}], validation: {hostname: inner.test, wellKnownCACertificates: System}}
- resources Service == k8s_shop_admin_80_tcp k8s_shop_web_80_tcp k8s_shop_web_80_tls
- resources TLSRoute == k8s_shop_app k8s_shop_app_640a34bbe5f55610
- resource TLSRoute k8s_shop_app == {hostnames:[shop.test],listeners:[k8s_shop_edge_end],rules:[{backendRefs:[{name:k8s_shop_web_80_tls}]}]}
- resource Service k8s_shop_web_80_tls /protocol == https
- GET tls://shop.test/ => to web
- Service admin: {ports: [{port: 80, appProtocol: https}]}
- status TCPRoute db == edge[Accepted ResolvedRefs]
- delete Service admin
- status TCPRoute db == edge[Accepted !ResolvedRefs(BackendNotFound)]
- GET tcp://any.test:5432/ => closed
- resource: {kind: TLSRoute, name: k8s_shop_taken, spec: {listeners: [other], hostnames: [other.test], rules: [{backendRefs: [{name: web}]}]}}
- TLSRoute taken: {parentRefs: [{name: edge}], hostnames: [taken.test], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status TLSRoute taken => !Accepted(Conflicted)
- resources TLSRoute => k8s_shop_taken--_refused0000
---
# The fields of Gateway API 1.7.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - {retry: {attempts: 0, codes: [503]}, backendRefs: &web [{name: web, port: 80}]}
    - {sessionPersistence: {type: Cookie, cookie: {name: cart, path: /, lifetimeType: Session}}, backendRefs: *web}
    - {sessionPersistence: {type: Header, header: {name: x-cart}}, backendRefs: *web}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- resource Route k8s_shop_app /rules/1/sessionPersistence/cookie/name == cart
- resource Route k8s_shop_app /rules/0/retry/attempts == 0
- GET http://shop.test/ => to web
---
# A GRPCRoute without hostnames leaves a redirect in place. A native route still conflicts with it.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- GRPCRoute api: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: admin, port: 80}]}]}
- HTTPRoute redirect: {parentRefs: [{name: edge}], rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}
- GET http://shop.test/ => 302
- POST http://shop.test/a/B content-type:application/grpc => to admin
- resource: {kind: Route, name: native, spec: {listeners: [k8s_shop_edge_http], hostnames: [shop.test], rules: [{}]}}
- status GRPCRoute api == edge[!Accepted(Conflicted) ResolvedRefs]
- status HTTPRoute redirect == edge[Accepted ResolvedRefs]
