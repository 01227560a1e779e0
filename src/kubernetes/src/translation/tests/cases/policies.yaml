# A filter names a policy, which refuses while it is missing or invalid. The previous version is not kept.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - backendRefs: &web [{name: web, port: 80}]
    - {matches: [{path: {value: /a}}], backendRefs: *web, filters: [{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: RequestPolicy, name: key}}]}
- GET http://shop.test/a => 500
- status HTTPRoute app => !ResolvedRefs(PolicyNotFound)
- RequestPolicy key: {authentication: {apiKey: {}}}
- GET http://shop.test/a => guarded
- GET http://shop.test/ => to web
- object RequestPolicy key /status/conditions/0/status == True
- status HTTPRoute app => raftgate.internal/PolicyAffected
- resource Policy k8s_shop_key /managedBy/kind == RequestPolicy
- patch RequestPolicy key: {spec: {acess: {allow: []}}}
- GET http://shop.test/a => 500
- GET http://shop.test/ => to web
- "object RequestPolicy key /status/conditions/0/message => /spec/acess: unknown field"
- delete RequestPolicy key
- GET http://shop.test/a => 500
---
# Without the chart's value, a named policy refuses, and the status names the value.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {raftgate.internal/policies: key}
- GET http://shop.test/ => 500
- object HTTPRoute app /status => policies.enabled
---
# `targetRefs` alone enforce a guard, and the status has the command that makes it survive.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules: [{name: all, backendRefs: &web [{name: web, port: 80}]}, {name: admin, matches: [{path: {value: /a}}], backendRefs: *web}]
- RequestPolicy key: {targetRefs: [{kind: HTTPRoute, name: app, sectionName: admin}], authentication: {apiKey: {}}}
- GET http://shop.test/a => guarded
- GET http://shop.test//a => 400
- GET http://shop.test/ => to web
- object RequestPolicy key /status/targets == HTTPRoute/app
- object RequestPolicy key /status/ancestors => kubectl -n shop annotate --overwrite httproute app raftgate.internal/policies=key`
- RequestPolicy other: {securityHeaders: {}}
- object RequestPolicy other /status/conditions/0/message => object names this policy
- patch HTTPRoute app: {metadata: {annotations: {raftgate.internal/policy: other}}}
- GET http://shop.test/ => 500
- object HTTPRoute app /status => unknown annotation raftgate.internal/policy;
- patch HTTPRoute app: {metadata: {annotations: {raftgate.internal/policy: null, raftgate.internal/policies: other}}}
- object RequestPolicy other /status/conditions/0/message => no names this policy
- object RequestPolicy key /status/ancestors => raftgate.internal/policies=other,key`
- patch HTTPRoute app: {metadata: {annotations: {raftgate.internal/policies: key}}}
- object RequestPolicy key /status/ancestors => no NotNamed
- GET http://shop.test/ => to web
# A section that is gone widens the policy to the whole route.
- patch RequestPolicy key: {spec: {targetRefs: [{kind: HTTPRoute, name: app, sectionName: old}]}}
- GET http://shop.test/ => guarded
- object RequestPolicy key /status/conditions/0/reason == TargetNotFound
- delete RequestPolicy key
- GET http://shop.test/ => 500
---
# A Gateway's policy covers the routes of other namespaces, and editing it writes no route's status.
- settings: {policies: {}}
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
    - {name: open, port: 81, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
- Service dev/web: {ports: [{port: 80}]}
- HTTPRoute dev/app: {parentRefs: [{name: edge, namespace: shop}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- RequestPolicy key: {targetRefs: [{kind: Gateway, name: edge, sectionName: http}], authentication: {apiKey: {}}}
- GET http://shop.test/ => guarded
- GET http://shop.test:81/ => to web
- writes => RequestPolicy
- patch RequestPolicy key: {spec: {rateLimit: {requests: 5, per: 1s}}}
- writes => no HTTPRoute
- patch RequestPolicy key: {spec: {rateLimit: {requests: -1}}}
- GET http://shop.test/ => 500
- GET http://shop.test:81/ => to web
# A policy cannot target another namespace.
- RequestPolicy dev/key: {targetRefs: [{kind: Gateway, name: edge}], respond: {}}
- GET http://shop.test:81/ => to web
- object RequestPolicy dev/key /status/conditions/0/reason == TargetNotFound
---
# A ListenerSet, a Service, a GRPCRoute and a TCPRoute are targets too.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, allowedListeners: {namespaces: {from: Same}}, listeners: [{name: http, port: 80, protocol: HTTP}, {name: tcp, port: 99, protocol: TCP}]}
- ListenerSet more: {parentRef: {name: edge}, listeners: [{name: http, port: 81, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}, {kind: ListenerSet, name: more}]
    rules: [{backendRefs: &web [{name: web, port: 80}]}, {matches: [{path: {value: /a}}], backendRefs: [{name: admin, port: 80}]}]
- GRPCRoute calls: {parentRefs: [{name: edge}], hostnames: [calls.test], rules: [{backendRefs: *web}]}
- TCPRoute raw: {parentRefs: [{name: edge}], rules: [{backendRefs: *web}]}
- GET http://shop.test:99/ => to web
- RequestPolicy office:
    targetRefs: [{kind: ListenerSet, name: more}, {kind: Service, name: admin}, {kind: GRPCRoute, name: calls}, {kind: TCPRoute, name: raw}]
    addresses: {allow: [10.0.0.0/8]}
- GET http://shop.test/ => to web
- GET http://shop.test:81/ => guarded
- GET http://shop.test/a => guarded
- POST http://calls.test/a/b content-type:application/grpc => guarded
- GET http://shop.test:99/ => closed
- object RequestPolicy office /status/conditions/0/status == True
---
# An Ingress is a target, and can name a policy.
- settings: {policies: {}, ingress: {class: x}}
- Ingress app: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
- GET http://shop.test/ => to web
- RequestPolicy key: {targetRefs: [{kind: Ingress, name: app}], authentication: {apiKey: {}}}
- GET http://shop.test/ => guarded
- patch Ingress app: {metadata: {annotations: {raftgate.internal/policies: key}}}
- delete RequestPolicy key
- GET http://shop.test/ => 500
---
# Another namespace's policy needs an offer, and `Ready` waits for the proxies.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- RequestPolicy platform/staff: {authentication: {apiKey: {}}}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {raftgate.internal/policies: " platform/staff,"}
- GET http://shop.test/ => 500
- status HTTPRoute app => !ResolvedRefs(RefNotPermitted)
- proxies: {obstacle: the pod a is behind}
- patch RequestPolicy platform/staff: {spec: {offeredTo: [shop]}}
- GET http://shop.test/ => guarded
- wait 6
- object RequestPolicy platform/staff /status/conditions/0/status == Unknown
- object RequestPolicy platform/staff /status/conditions/0/message => the pod a is behind
- proxies: {}
- object RequestPolicy platform/staff /status/conditions/0/status == True
---
# A secret comes only from a labelled Secret, and appears in no status or resource.
- settings: {policies: {}}
- Secret keys: {acme: Zr8sLq2vXw9pKd4nTy7b}
- Consumer acme: {apiKeys: [{name: ci, key: {secretKeyRef: {name: keys, key: acme}}}]}
- object Consumer acme /status/conditions/0/message => kubectl -n shop label secret keys raftgate.internal/secret=true
- resource Consumer k8s_shop_acme => no name:ci
- LabelledSecret keys: {acme: "Zr8sLq2vXw9pKd4nTy7b\r\n", short: tiny1}
- object Consumer acme /status/conditions/0/status == True
- resources Consumer == k8s_shop_acme
- resource Consumer k8s_shop_acme => no Zr8sLq
- Consumer copy: {apiKeys: [{name: ci, key: {secretKeyRef: {name: keys, key: acme}}}]}
- object Consumer copy /status/conditions/0/message => Consumer shop/acme has the same API key
- object Consumer acme /status/conditions/0/status == True
- patch Consumer copy: {spec: {apiKeys: []}}
- object Consumer copy /status/conditions/0/status == True
- delete Consumer copy
- patch Consumer acme: {spec: {passwords: [{username: ada, password: {secretKeyRef: {name: keys, key: acme}}}]}}
- resource Consumer k8s_shop_acme /passwords => $2
- patch Consumer acme: {spec: {apiKeys: [{name: ci, key: {secretKeyRef: {name: keys, key: short}}}]}}
- object Consumer acme /status/conditions/0/status == False
- object Consumer acme /status => no tiny1
- resources Consumer == none
- patch Consumer acme: {spec: {apiKeys: [{name: ci, key: Zr8sLq2vXw9pKd4nTy7b}]}}
- object Consumer acme /status/conditions/0/message => secretKeyRef
- object Consumer acme /status => no Zr8sLq
---
# Consumers' tokens need no grant, and an introspection endpoint needs one for its host.
- settings: {policies: {grants: [{namespaces: [shop], use: [Host/granted.example.com]}]}}
- LabelledSecret keys: {acme: 0123456789abcdef0123456789abcdef}
- Consumer acme: {signingKeys: [{issuer: a, secret: &secret {secretKeyRef: {name: keys, key: acme}}}]}
- resource Consumer k8s_shop_acme => issuer:a
- resource Consumer k8s_shop_acme => no 0123456789abcdef0123
- RequestPolicy own: {authentication: {consumerJwt: {}}}
- RequestPolicy opaque: {authentication: {introspection: {url: "https://id.example.com/check", clientId: a, clientSecret: *secret}}}
- "object RequestPolicy opaque /status/conditions/0/message => use: [Host/id.example.com]"
- resources Policy == k8s_shop_own
- patch RequestPolicy opaque: {spec: {authentication: {introspection: {url: "https://granted.example.com/check"}}}}
- resources Policy == k8s_shop_opaque k8s_shop_own
- patch Consumer acme: {spec: {signingKeys: null}}
- resource Consumer k8s_shop_acme => no issuer:a
---
# Scripts, issuers, external hosts and other namespaces' Services need grants.
- settings: {policies: {grants: [{namespaces: [dev], use: [Scripts, Host/login.example.com, Host/pay.example.net]}]}}
- RequestPolicy script: &script {script: {source: "function envoy_on_request(h) end", services: ["web:80"]}}
- Service dev/web: {ports: [{port: 80}]}
- "object RequestPolicy script /status/conditions/0/message => {namespaces: [shop], use: [Scripts]}"
- RequestPolicy jwt: &jwt {authentication: {jwt: [{issuer: "https://login.example.com", audiences: [shop]}]}}
- "object RequestPolicy jwt /status/conditions/0/message => use: [Host/login.example.com]"
- RequestPolicy dev/auth: {externalAuth: {backendRef: {name: "shop/web:80"}}}
- object RequestPolicy dev/auth /status/conditions/0/reason == RefNotPermitted
- RequestPolicy listeners: {listeners: ["*"], respond: {}}
- resources Policy == none
- RequestPolicy dev/script: *script
- RequestPolicy dev/jwt: *jwt
- ReferenceGrant calls: {from: [{group: raftgate.internal, kind: RequestPolicy, namespace: dev}], to: [{group: "", kind: Service}]}
- resources Policy == k8s_dev_auth k8s_dev_jwt k8s_dev_script
- patch RequestPolicy dev/script: {spec: {script: {source: "function envoy_on_request("}}}
- object RequestPolicy dev/script /status/conditions/0/message => /script/source
- resources Policy == k8s_dev_auth k8s_dev_jwt
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}
- Service pay: &pay {type: ExternalName, externalName: pay.example.net, ports: [{port: 443}]}
- Service dev/pay: *pay
- HTTPRoute pay: {parentRefs: &edge [{name: edge, namespace: shop}], hostnames: [shop.test], rules: &rules [{backendRefs: [{name: pay, port: 443}]}]}
- HTTPRoute dev/pay: {parentRefs: *edge, hostnames: [dev.test], rules: *rules}
- GET http://shop.test/ => 500
- "object HTTPRoute pay /status => use: [Host/pay.example.net]"
- GET http://dev.test/ => to pay
- resource Service k8s_dev_pay_443 /endpoints => pay.example.net:443
---
# The oldest objects of a namespace fit its limit.
- settings: {policies: {grants: [{namespaces: ["*"], limits: {resources: 1}}]}}
- RequestPolicy old: {respond: {}}
- RequestPolicy new: {respond: {}}
- object RequestPolicy new /status/conditions/0/reason == LimitExceeded
- delete RequestPolicy old
- resources Policy == k8s_shop_new
---
# One BackendPolicy applies to a port. An invalid one is ignored, unless it concerns TLS.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- BackendPolicy all: {targetRefs: [{kind: Service, name: web}], loadBalancing: {policy: LeastRequest}, healthCheck: {active: {path: /healthz}}}
- resource Service k8s_shop_web_80 /loadBalancing/policy == LeastRequest
- object BackendPolicy all /status/conditions/0/status == True
- BackendPolicy port: {targetRefs: [{kind: Service, name: web, sectionName: http}], limits: {maxRequests: 200}}
- resource Service k8s_shop_web_80 => no LeastRequest
- resource Service k8s_shop_web_80 /limits/maxRequests == 200
- object BackendPolicy all /status/conditions/0/reason == TargetNotServed
- BackendPolicy late: {targetRefs: [{kind: Service, name: web, sectionName: http}], limits: {maxRequests: 1}}
- object BackendPolicy late /status/conditions/0/reason == Conflicted
- delete BackendPolicy late
- patch BackendPolicy port: {spec: {limits: {maxRequest: 1}}}
- object BackendPolicy port /status/conditions/0/reason == Invalid
- GET http://shop.test/ => to web
- patch BackendPolicy port: {spec: {tls: {hostname: web.test}}}
- GET http://shop.test/ => 500
---
# A BackendPolicy sets a service's `buffering`.
- restart: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- BackendPolicy all: {targetRefs: [{kind: Service, name: web}], buffering: {}}
- GET http://shop.test/ => to web
- resource Service k8s_shop_web_80 => buffering
---
# The standard filter becomes a policy. The parts that are not supported refuse.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - {backendRefs: &web [{name: web, port: 80}], filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: &auth {name: admin, port: 80}, http: {}}}]}
    - {matches: [{path: {value: /grpc}}], backendRefs: *web, filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: *auth, grpc: {}}}]}
    - {matches: [{path: {value: /body}}], backendRefs: *web, filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: *auth, http: {}, forwardBody: {maxSize: 9}}}]}
- GET http://shop.test/ => guarded
- GET http://shop.test/grpc => 500
- GET http://shop.test/body => 500
- delete Service admin
- GET http://shop.test/ => 500
---
# A ConfigMap shapes the Gateway's Service, and its loss never widens the source ranges.
- settings: {gateway: {pods: gateway/proxies}}
- Gateway edge:
    gatewayClassName: ours
    infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: edge}}
    listeners: [{name: http, port: 80, protocol: HTTP}]
- object Service edge-raftgate == absent
- status Gateway edge => InvalidParameters
- ConfigMap edge: {service: "{loadBalancerSourceRanges: [192.0.2.0/24]}"}
- object Service edge-raftgate /spec/loadBalancerSourceRanges => 192.0.2.0/24
- patch ConfigMap edge: {data: {service: "{loadBalancerSourceRange: []}"}}
- object Gateway edge /status => loadBalancerSourceRange
- object Service edge-raftgate /spec/loadBalancerSourceRanges => 192.0.2.0/24
- delete ConfigMap edge
- object Service edge-raftgate /spec/loadBalancerSourceRanges => 192.0.2.0/24
---
# A BackendPolicy has a fallback and sealed credentials. A cycle is refused.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- BackendPolicy first:
    targetRefs: [{kind: Service, name: web}]
    fallback: {service: "admin:80"}
    grpcWeb: true
    credentials: {headers: {X-Key: {secretKeyRef: {name: keys, key: a}}}}
- GET http://shop.test/ => 500
- LabelledSecret keys: {a: hunter2}
- resource Service k8s_shop_web_80 => secretDigest
- resource Service k8s_shop_web_80 => no hunter2
- resource Service k8s_shop_web_80 /protocol == h2c
- resource Service k8s_shop_web_80 /fallback/service == k8s_shop_admin_80
- object BackendPolicy first /status/conditions/0/status == True
- patch Service admin: {spec: {trafficDistribution: PreferSameZone}}
- resource Service k8s_shop_admin_80 /loadBalancing/preferZone == true
- BackendPolicy second: {targetRefs: [{kind: Service, name: admin}], fallback: {service: "web:80"}}
- object BackendPolicy second /status/conditions/0/reason == FallbackCycle
