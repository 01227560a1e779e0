# `sectionName`, `port` and `hostnames` select listeners.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: wide, port: 80, protocol: HTTP, hostname: "*.shop.test"}
    - {name: other, port: 80, protocol: HTTP, hostname: other.test}
    - {name: any, port: 81, protocol: HTTP}
    - {name: tcp, port: 82, protocol: TCP}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- resource Route k8s_shop_app == {listeners:[k8s_shop_edge_any,k8s_shop_edge_other,k8s_shop_edge_wide],rules:[{backendRefs:[{name:k8s_shop_web_80}]}]}
- resource Route k8s_shop_app /managedBy == {createdAt:2026-01-01T00:00:02Z,discovery:k8s,generation:1,kind:HTTPRoute,name:app,namespace:shop}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- status Gateway edge wide => routes=1
- status Gateway edge tcp => routes=0
- patch HTTPRoute app: {spec: {parentRefs: [{name: edge, port: 80}, {name: edge, sectionName: other}]}}
- resource Route k8s_shop_app /listeners == [k8s_shop_edge_other,k8s_shop_edge_wide]
- status Gateway edge other => routes=1
- status Gateway edge any => routes=0
- object HTTPRoute app /status/parents/1/parentRef == {name:edge,sectionName:other}
- object HTTPRoute app /status/parents/1/controllerName == test/ours
- object HTTPRoute app /status/parents/1/conditions/0/observedGeneration == 2
- patch HTTPRoute app: {spec: {parentRefs: [{name: edge, port: 81, sectionName: other}, {name: edge, sectionName: tcp}]}}
- status HTTPRoute app == edge[!Accepted(NoMatchingParent) ResolvedRefs] edge[!Accepted(NotAllowedByListeners) ResolvedRefs]
- resources Route == none
- patch HTTPRoute app: {spec: {parentRefs: [{name: edge, port: 80}], hostnames: [a.shop.test, third.test]}}
- resource Route k8s_shop_app /listeners == [k8s_shop_edge_wide]
- GET http://a.shop.test/ => to web
- GET http://b.shop.test/ => 404
- GET http://a.shop.test:81/ => 404
- patch HTTPRoute app: {spec: {hostnames: [shop.test]}}
- status HTTPRoute app == edge[!Accepted(NoMatchingListenerHostname) ResolvedRefs]
- patch HTTPRoute app: {spec: {hostnames: ["*.test"]}}
- GET http://other.test/ => to web
- HTTPRoute second: {parentRefs: [{name: edge}]}
- status Gateway edge other => routes=2
- delete HTTPRoute app
- status Gateway edge other => routes=1
- resources Service == none
- delete Gateway edge
- status HTTPRoute second == none
- resources Route == none
---
# Entries of other controllers keep their place, and parents that are not ours get none.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute foreign: {parentRefs: [{name: missing}, {name: edge, kind: Service}, {name: edge, group: other}, {name: edge, namespace: other}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- writes == GatewayClass ours, Gateway shop/edge
- resources Service == none
- HTTPRoute app: {parentRefs: [{name: theirs}, {name: edge}]}
  status:
    parents:
    - {controllerName: test/ours, parentRef: {name: gone}}
    - {controllerName: test/ours, parentRef: {name: edge}, conditions: [{type: Kept, status: "True", reason: Kept}]}
    - {controllerName: test/theirs, parentRef: {name: edge}, conditions: [{type: Theirs, status: "True", reason: Theirs}]}
- status HTTPRoute app == edge[Kept Accepted ResolvedRefs] edge[Theirs]
- patch HTTPRoute app: {spec: {parentRefs: [{name: theirs}]}}
- status HTTPRoute app == edge[Theirs]
- patch HTTPRoute app: {spec: {parentRefs: [{name: edge}]}}
- status HTTPRoute app == edge[Theirs] edge[Accepted ResolvedRefs]
---
# `allowedRoutes.namespaces`.
- Namespace team: {}
  labels: {tier: gold, zone: a}
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: default, port: 1, protocol: HTTP}
    - {name: same, port: 2, protocol: HTTP, allowedRoutes: {namespaces: {from: Same}}}
    - {name: all, port: 3, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
    - {name: labels, port: 4, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {tier: gold, zone: a}}}}}
    - {name: in, port: 5, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [&in {key: tier, operator: In, values: [gold]}]}}}}
    - {name: notin, port: 6, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [&out {key: tier, operator: NotIn, values: [gold]}]}}}}
    - {name: has, port: 7, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: tier, operator: Exists}]}}}}
    - {name: lacks, port: 8, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: tier, operator: DoesNotExist}]}}}}
    - {name: both, port: 9, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [*in, *out]}}}}
    - {name: operator, port: 10, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: tier, operator: Later}]}}}}
    - {name: selectorless, port: 11, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector}}}
- HTTPRoute team/app: {parentRefs: [{name: edge, namespace: shop}]}
- resource Route k8s_team_app /listeners == [k8s_shop_edge_all,k8s_shop_edge_has,k8s_shop_edge_in,k8s_shop_edge_labels]
- patch Namespace team: {metadata: {labels: {tier: silver}}}
- resource Route k8s_team_app /listeners == [k8s_shop_edge_all,k8s_shop_edge_has,k8s_shop_edge_notin]
- patch Namespace team: {metadata: {labels: {tier: null}}}
- resource Route k8s_team_app /listeners == [k8s_shop_edge_all,k8s_shop_edge_lacks,k8s_shop_edge_notin]
- delete Namespace team
- resource Route k8s_team_app /listeners == [k8s_shop_edge_all]
- HTTPRoute app: {parentRefs: [{name: edge}]}
- resource Route k8s_shop_app /listeners == [k8s_shop_edge_all,k8s_shop_edge_default,k8s_shop_edge_same]
---
# `allowedRoutes.kinds`. A route also attaches to a listener that is not served, but gets no resource.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: grpc, port: 1, protocol: HTTP, allowedRoutes: {kinds: [{kind: GRPCRoute}]}}
    - {name: mixed, port: 2, protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}, {kind: HTTPRoute}]}}
    - {name: wrong, port: 3, protocol: HTTP, allowedRoutes: {kinds: [{group: other, kind: HTTPRoute}]}}
    - {name: bare, port: 4, protocol: HTTPS}
- HTTPRoute app: {parentRefs: [{name: edge}]}
- status Gateway edge grpc == Accepted ResolvedRefs Programmed routes=0
- status Gateway edge mixed == Accepted !ResolvedRefs(InvalidRouteKinds) Programmed routes=1
- status Gateway edge wrong == Accepted !ResolvedRefs(InvalidRouteKinds) !Programmed(Invalid) routes=0
- status Gateway edge bare => routes=1
- resource Route k8s_shop_app /listeners == [k8s_shop_edge_mixed]
- HTTPRoute app: {parentRefs: [{name: edge, sectionName: bare}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- resources Route == none
