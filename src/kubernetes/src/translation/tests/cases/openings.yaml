# A policy's opening is a warning and an Event. It stays ready, and can state its intent.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], hostnames: [shop.test], rules: [{backendRefs: [{name: web, port: 80}]}]}
- RequestPolicy auth: {targetRefs: [{kind: HTTPRoute, name: app}], externalAuth: {backendRef: {name: "admin:80"}}}
- GET http://shop.test/ => guarded
- object RequestPolicy auth /status/conditions/0/status == True
- "object RequestPolicy auth /status/conditions/0/message => RequestPolicy shop/auth: /externalAuth: `curl shop.test/ping`"
- object Event Opening/RequestPolicy/auth /type == Warning
- object Event Opening/RequestPolicy/auth /message => Service shop/admin
- object Event Opening/RequestPolicy/auth /message => no k8s_
- "object Event Opening/RequestPolicy/auth /message => `intended: [auth-without-path]`"
- patch HTTPRoute app: {spec: {hostnames: [new.test]}}
- object Event Opening/RequestPolicy/auth /message => `curl new.test/ping`
- writes => Event
- wait 1900
- writes => Event shop/Opening/RequestPolicy/auth
- patch RequestPolicy auth: {spec: {intended: [auth-without-path]}}
- GET http://new.test/ => guarded
- object RequestPolicy auth /status/conditions/0/status == True
- object RequestPolicy auth /status => no externalAuth
- wait 1900
- writes => no Event
---
# Tokens, logins and scripts.
- settings: {policies: {grants: [{namespaces: [shop], use: [Scripts, Host/gitlab.com]}]}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {raftgate.internal/policies: jwt}
- RequestPolicy jwt: {authentication: {jwt: [{issuer: "https://gitlab.com"}]}}
- GET http://shop.test/ => guarded
- object RequestPolicy jwt /status/conditions/0/status == True
- object RequestPolicy jwt /status/conditions/0/message => [any-audience]
- object RequestPolicy jwt /status/conditions/0/message => [open-login]
- patch RequestPolicy jwt: {spec: {intended: [any-audience, open-login]}}
- object RequestPolicy jwt /status => no intended
- RequestPolicy lua: {script: {source: "function envoy_on_request(h) user = h:headers():get('x') end"}}
- object RequestPolicy lua /status/conditions/0/status == True
- object RequestPolicy lua /status/conditions/0/message => another user's value of `user`
---
# The message of an offered policy shows nothing of another namespace's route.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}
- Service bank/vault: {ports: [{port: 80}]}
- HTTPRoute bank/vault: {parentRefs: [{name: edge, namespace: shop}], hostnames: [bank.test], rules: [{matches: [{path: {value: /a/*}}], backendRefs: [{name: vault, port: 80}]}]}
  annotations: {raftgate.internal/policies: shop/auth}
- RequestPolicy auth: {offeredTo: ["*"], externalAuth: {backendRef: {name: "admin:80"}}}
- object Event Opening/RequestPolicy/auth /message => a request for /ping passes
- object RequestPolicy auth /status => no bank
- object HTTPRoute bank/vault /status/parents/0/conditions => is not guarded by a policy
---
# Older members cannot read an intent, so it waits for its level while the policy serves.
- {level: 52, settings: {policies: {}}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
  annotations: {raftgate.internal/policies: auth}
- RequestPolicy auth: {externalAuth: {backendRef: {name: "admin:80"}}, intended: [auth-without-path]}
- RequestPolicy typo: {addresses: {}, intended: [any-adress]}
- Consumer ada: {intended: [shared-credential]}
- GET http://shop.test/ => guarded
- resource Policy k8s_shop_auth => no intended
- object RequestPolicy auth /status/conditions/0/status == True
- object RequestPolicy auth /status/conditions/0/message => raise-feature-level 53
- object RequestPolicy typo /status/conditions/0/reason == Invalid
- object Consumer ada /status/conditions/0/status == True
- level: 53
- resource Policy k8s_shop_auth => intended
- object RequestPolicy auth /status => no intended
---
# Any other field of a higher level makes only its own object invalid.
- {level: 52, settings: {policies: {grants: [{namespaces: [shop], use: [Host/id.test]}]}}}
- LabelledSecret keys: {client: a-secret-of-the-client}
- RequestPolicy new:
    authentication:
      introspection: {url: "https://id.test/check", clientId: a, clientSecret: {secretKeyRef: {name: keys, key: client}}, audiences: [a], clientAsCaller: true}
- RequestPolicy key: {authentication: {apiKey: {}}}
- object RequestPolicy new /status/conditions/0/message => raise-feature-level 53
- resources Policy == k8s_shop_key
- level: 53
- resources Policy == k8s_shop_key k8s_shop_new
---
# An intent ends the two openings that have always made their objects unready. A BackendPolicy has none.
- settings: {policies: {}}
- RequestPolicy office: {addresses: {}}
- "object RequestPolicy office /status/conditions/0/message => `intended: [any-address]`"
- patch RequestPolicy office: {spec: {intended: [any-address]}}
- object RequestPolicy office /status/conditions/0/status == True
- Consumer a: &names {certificates: [{dns: a.test}]}
- Consumer bank/a: *names
- object Consumer bank/a /status/conditions/0/status == True
- Consumer b: *names
- object Consumer a /status/conditions/0/status == True
- object Consumer b /status/conditions/0/reason == Conflicted
- "object Consumer b /status/conditions/0/message => Consumer shop/b: Consumer shop/a has the same certificate"
- patch Consumer a: {spec: {intended: [shared-credential]}}
- object Consumer b /status/conditions/0/status == True
- BackendPolicy web: {targetRefs: [{kind: Service, name: web}], intended: [own-port]}
- "object BackendPolicy web /status/conditions/0/message => /spec/intended: unknown field"
---
# A route stays accepted, and is advised no field that it lacks. The filter ExternalAuth is no opening.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app:
    parentRefs: [{name: edge}]
    rules:
    - matches: [{path: {value: /admin}}]
      backendRefs: &web [{name: web, port: 80}]
      filters: &auth [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: admin, port: 80}, http: {}}}]
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- HTTPRoute images: {parentRefs: [{name: edge}], rules: [{matches: [{path: {type: RegularExpression, value: '.*\.png'}}], backendRefs: *web}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs raftgate.internal/GuardSkipped(GuardSkipped)]
- object HTTPRoute app /status => without the guard of HTTPRoute shop/app, because rule 0 of HTTPRoute shop/images
- object HTTPRoute app /status => no bypasses
- patch HTTPRoute images: {spec: {rules: [{matches: [{path: {value: /admin/images}}], backendRefs: *web}]}}
- status HTTPRoute app => no GuardSkipped
- patch HTTPRoute app: {spec: {rules: [{matches: [{path: {value: /admin/*}}], backendRefs: *web, filters: *auth}]}}
- status HTTPRoute app == edge[Accepted ResolvedRefs raftgate.internal/GuardSkipped(Opening)]
- object HTTPRoute app /status => `curl localhost/admin/x` is not guarded by the guard of HTTPRoute shop/app
- patch HTTPRoute app: {spec: {rules: [{matches: [{path: {type: RegularExpression, value: '/admin/\*$'}}], backendRefs: *web, filters: *auth}]}}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
---
# An Ingress gets Events. Its `auth-url` and its expressions are no openings.
- settings: {policies: {}, ingress: {class: x}}
- Ingress app:
    ingressClassName: x
    rules: [{host: shop.test, http: {paths: [{path: /admin, pathType: ImplementationSpecific, backend: &web {service: {name: web, port: {number: 80}}}}]}}]
  annotations: {nginx.ingress.kubernetes.io/auth-url: "http://admin.shop.svc"}
- GET http://shop.test/admin => guarded
- writes => no Event
- patch Ingress app: {spec: {rules: [{host: shop.test, http: {paths: [{path: /admin/*, pathType: Prefix, backend: *web}]}}]}}
- object Event Opening/Ingress/app /message => `curl shop.test/admin/x` is not guarded by the guard of Ingress shop/app
- object Event Opening/Ingress/app /message => `use-regex`
- problems == none
- patch Ingress app:
    metadata: {annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}}
    spec: {rules: [{host: shop.test, http: {paths: [{path: /admin, pathType: ImplementationSpecific, backend: *web}]}}]}
- Ingress images:
    ingressClassName: x
    rules: [{host: shop.test, http: {paths: [{path: '/.*\.(png|jpeg)', pathType: ImplementationSpecific, backend: *web}]}}]
  annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}
- GET http://shop.test/admin/x.png => to web
- object Event GuardSkipped/Ingress/app /message => of Ingress shop/images takes it
- object Event GuardSkipped/Ingress/app /message => no bypasses
---
# A Service that leads to a node itself gets an Event.
- settings: {policies: {grants: [{namespaces: [shop], use: [Host/localhost]}]}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- Service own: {type: ExternalName, externalName: localhost, ports: [{port: 9081}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: own, port: 9081}]}]}
- GET http://shop.test/ => to own
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- object Event Opening/Service/own /message => reaches the admin port of node 1
- object Event Opening/Service/own /message => no [own-port]
