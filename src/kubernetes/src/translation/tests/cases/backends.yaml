# A backend that cannot be resolved keeps its share of the requests.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}, {name: later, port: 81, weight: 2}]}]}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(BackendNotFound)]
- object HTTPRoute app /status/parents/0/conditions/1/message == Service shop/later does not exist
- resource Route k8s_shop_app /rules/0/backendRefs == [{name:k8s_shop_web_80},{name:k8s_shop_app_unresolved_later,weight:2}]
- resource Service k8s_shop_web_80 == {discovery:{service:shop/web:80,source:k8s},protocol:http1}
- resource Service k8s_shop_web_80 /managedBy == {discovery:k8s,generation:1,kind:Service,name:web,namespace:shop}
- Service later: {ports: [{port: 80}, {port: 81, protocol: UDP}]}
- object HTTPRoute app /status/parents/0/conditions/1/message => has no TCP port 81; valid values are 80
- status HTTPRoute app => BackendNotFound
- Service later: {type: ExternalName, ports: [{port: 81}]}
- status HTTPRoute app => RefNotPermitted
- Service later: {ports: [{port: 81, protocol: TCP}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- GET http://shop.test/ => to web, later
# The status has the first fault.
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{kind: Pod, name: web, port: 80}, {name: missing, port: 80}]}]}}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(InvalidKind)]
- GET http://shop.test/ => 500
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{group: other, name: web, port: 80}]}]}}
- status HTTPRoute app => InvalidKind
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{name: web}]}]}}
- status HTTPRoute app => BackendNotFound
---
# A service stays as long as one route needs it.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute one: &route {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- HTTPRoute two: *route
- resources Service == k8s_shop_web_80
- delete HTTPRoute one
- resources Service == k8s_shop_web_80
- delete HTTPRoute two
- resources Service == none
---
# `appProtocol`.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- Service web:
    ports:
    - {port: 1, appProtocol: kubernetes.io/h2c}
    - {port: 2, appProtocol: H2C}
    - {port: 3, appProtocol: http2}
    - {port: 4, appProtocol: grpc}
    - {port: 5, appProtocol: kubernetes.io/ws}
    - {port: 6, appProtocol: https}
    - {port: 7, appProtocol: kubernetes.io/wss}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    hostnames: [shop.test]
    rules: [{backendRefs: [{name: web, port: 1}, {name: web, port: 2}, {name: web, port: 3}, {name: web, port: 4}, {name: web, port: 5}, {name: web, port: 6}, {name: web, port: 7}]}]
- GRPCRoute api: {parentRefs: [{name: edge}], hostnames: [api.test], rules: [{backendRefs: [{name: web, port: 1}, {name: web, port: 5}]}]}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(UnsupportedProtocol)]
- resources Service == k8s_shop_web_1 k8s_shop_web_2 k8s_shop_web_3 k8s_shop_web_4 k8s_shop_web_5 k8s_shop_web_5_grpc
- resource Service k8s_shop_web_1 /protocol == h2c
- resource Service k8s_shop_web_2 /protocol == h2c
- resource Service k8s_shop_web_3 /protocol == h2c
- resource Service k8s_shop_web_4 /protocol == h2c
- resource Service k8s_shop_web_5 /protocol == http1
- BackendTLSPolicy web: {targetRefs: [{name: web}], validation: {hostname: web.test, wellKnownCACertificates: System}}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- resource Service k8s_shop_web_1 /protocol == h2
- resource Service k8s_shop_web_5_grpc /protocol == h2
- resource Service k8s_shop_web_6 == {discovery:{service:shop/web:6,source:k8s},protocol:https,tls:{hostname:web.test}}
---
# Every part of a ReferenceGrant must match, and it must be in the target's namespace.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{namespace: team, name: far, port: 80}]}]}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(RefNotPermitted)]
- Service team/far: {ports: [{port: 80}]}
- ReferenceGrant own: {from: [&from {group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], to: [&to {group: "", kind: Service}]}
- ReferenceGrant team/namespace: {from: [&other {group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: other}], to: [*to]}
- ReferenceGrant team/kind: {from: [{group: gateway.networking.k8s.io, kind: GRPCRoute, namespace: shop}], to: [*to]}
- ReferenceGrant team/group: {from: [{group: other, kind: HTTPRoute, namespace: shop}], to: [*to]}
- ReferenceGrant team/anywhere: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute}], to: [*to]}
- ReferenceGrant team/target: {from: [*from], to: [{group: "", kind: Secret}, {group: other, kind: Service}, {group: "", kind: Service, name: near}]}
- status HTTPRoute app == edge[Accepted !ResolvedRefs(RefNotPermitted)]
- GET http://shop.test/ => 500
- ReferenceGrant team/right: {from: [*other, *from], to: [{kind: Secret}, {group: "", kind: Service, name: far}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- resource Service k8s_team_far_80 /discovery/service == team/far:80
- delete ReferenceGrant team/right
- GET http://shop.test/ => 500
---
# An invalid BackendTLSPolicy never falls back to plaintext.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- BackendTLSPolicy tls:
    targetRefs: [{group: "", kind: Service, name: web}]
    options: {other.test/option: x}
    validation:
      hostname: web.test
      caCertificateRefs: [{name: ca}]
      subjectAltNames: [{type: Hostname, hostname: a.test}, {type: URI, uri: "spiffe://test/web"}]
- status BackendTLSPolicy tls == none
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status BackendTLSPolicy tls == edge[Accepted ResolvedRefs]
- object BackendTLSPolicy tls /status/ancestors/0/ancestorRef == {group:gateway.networking.k8s.io,kind:Gateway,name:edge,namespace:shop}
- resource Service k8s_shop_web_80 /tls == {caCertificates:PEM,hostname:web.test,subjectAltNames:[a.test,spiffe://test/web]}
- patch BackendTLSPolicy tls: {spec: {validation: {caCertificateRefs: [{name: ca}, {name: missing}]}}}
- status BackendTLSPolicy tls == edge[Accepted !ResolvedRefs(InvalidCACertificateRef)]
- object BackendTLSPolicy tls /status/ancestors/0/conditions/0/observedGeneration == 2
- GET http://shop.test/ => to web
- patch BackendTLSPolicy tls: {spec: {validation: {caCertificateRefs: [{kind: Secret, name: tls}]}}}
- status BackendTLSPolicy tls == edge[Accepted ResolvedRefs]
- GET http://shop.test/ => to web
- patch BackendTLSPolicy tls: {spec: {validation: {caCertificateRefs: [{kind: Service, name: web}]}}}
- status BackendTLSPolicy tls == edge[!Accepted(NoValidCACertificate) !ResolvedRefs(InvalidKind)]
- status HTTPRoute app == edge[Accepted !ResolvedRefs(InvalidBackendTLS)]
- GET http://shop.test/ => 500
- patch BackendTLSPolicy tls: {spec: {validation: {hostname: "a..b", caCertificateRefs: [{name: ca}]}}}
- status BackendTLSPolicy tls == edge[!Accepted(Invalid) ResolvedRefs]
- "object BackendTLSPolicy tls /status/ancestors/0/conditions/0/message => /tls/hostname: "
- delete HTTPRoute app
- status BackendTLSPolicy tls == none
---
# A policy for the port wins against one for the Service, and then the older wins.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- BackendTLSPolicy unrelated: {targetRefs: [{name: admin}, {name: web, sectionName: other}, {kind: Pod, name: web}], validation: &any {hostname: any.test, wellKnownCACertificates: System}}
- BackendTLSPolicy team/far: {targetRefs: [{name: web}], validation: *any}
- resource Service k8s_shop_web_80 /tls == absent
- BackendTLSPolicy old: {targetRefs: [{name: web}], validation: {hostname: old.test, wellKnownCACertificates: System}}
- BackendTLSPolicy new: {targetRefs: [{name: web}], validation: *any}
- resource Service k8s_shop_web_80 /tls/hostname == old.test
- status BackendTLSPolicy old == edge[Accepted ResolvedRefs]
- status BackendTLSPolicy new == edge[!Accepted(Conflicted) ResolvedRefs]
- BackendTLSPolicy port: {targetRefs: [{name: web, sectionName: http}], validation: {hostname: port.test, wellKnownCACertificates: System}}
- BackendTLSPolicy late: {targetRefs: [{name: web, sectionName: http}], validation: *any}
- resource Service k8s_shop_web_80 /tls/hostname == port.test
- status BackendTLSPolicy port == edge[Accepted ResolvedRefs]
- status BackendTLSPolicy unrelated == none
# The list of ancestors has room for 16.
- patch BackendTLSPolicy port: {status: {ancestors: [&a {controllerName: other}, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a]}}
- status BackendTLSPolicy port => edge[Accepted ResolvedRefs]
- patch BackendTLSPolicy port: {status: {ancestors: [*a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a, *a]}}
- status BackendTLSPolicy port => no edge
---
# A Gateway's client certificate reaches only the backends behind that Gateway.
- Gateway edge: {gatewayClassName: ours, tls: {backend: {clientCertificateRef: {name: tls}}}, listeners: [{name: http, port: 80, protocol: HTTP}]}
- Gateway plain: {gatewayClassName: ours, listeners: [{name: http, port: 81, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}, {name: plain}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- resource Route k8s_shop_app /listeners == [k8s_shop_edge_http,k8s_shop_plain_http]
- BackendTLSPolicy tls: {targetRefs: [{name: web}], validation: {hostname: web.test, wellKnownCACertificates: System}}
- status BackendTLSPolicy tls == edge[Accepted ResolvedRefs] plain[Accepted ResolvedRefs]
- resource Route k8s_shop_app == {listeners:[k8s_shop_edge_http],rules:[{backendRefs:[{name:k8s_shop_web_80_9e6023f59967480b}]}]}
- resource Service k8s_shop_web_80 /tls == {hostname:web.test}
- resource Service k8s_shop_web_80_9e6023f59967480b /tls == {clientCertificate:k8s_shop_tls,hostname:web.test}
- delete Secret tls
- status Gateway edge == Accepted Programmed !ResolvedRefs(InvalidClientCertificateRef)
- status HTTPRoute app => !ResolvedRefs(InvalidBackendTLS)
- GET http://shop.test/ => 500
- GET http://shop.test:81/ => to web
---
# A reference with an invalid name keeps its share too.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: "Not valid", port: 80}]}]}
- resource Route k8s_shop_app /rules/0/backendRefs == [{name:k8s_shop_app_unresolved_reference}]
# The references of a route without a listener are checked too.
- patch HTTPRoute app: {spec: {parentRefs: [{name: edge, port: 81}]}}
- status HTTPRoute app == edge[!Accepted(NoMatchingParent) !ResolvedRefs(BackendNotFound)]
