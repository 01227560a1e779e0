# A canary gets requests only while it has a ready pod, also on other hosts of its main Service.
- Ingress main: {ingressClassName: x, rules: [{host: shop.test, http: &web {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}}]}
- Ingress other: {ingressClassName: x, rules: [{host: other.test, http: *web}]}
- Ingress canary: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: admin, port: {number: 80}}}}]}}]}
  annotations: {nginx.ingress.kubernetes.io/canary: "true", nginx.ingress.kubernetes.io/canary-weight: "50"}
- GET http://other.test/ => to web
- EndpointSlice pods: {addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}]}
  labels: &admin {kubernetes.io/service-name: admin}
- GET http://other.test/ => to web, admin
- EndpointSlice pods: {addressType: IPv4, endpoints: [{addresses: [10.0.0.1], conditions: {ready: false}}]}
  labels: *admin
- GET http://shop.test/ => to web
- EndpointSlice pods: {addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}]}
  labels: *admin
- GET http://shop.test/ => to web, admin
- delete Ingress main
- GET http://other.test/ => to web
- report Ingress canary => in its namespace has that path
---
# The class comes from the spec, the annotation or the default.
- Ingress app: {rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}]}}]}
- resources Listener == k8s_ingress-http k8s_ingress-https
- GET http://shop.test/ => 404
- IngressClass x: {}
  annotations: {ingressclass.kubernetes.io/is-default-class: "false"}
- GET http://shop.test/ => 404
- patch IngressClass x: {metadata: {annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}}
- GET http://shop.test/ => to web
- patch Ingress app: {metadata: {annotations: {kubernetes.io/ingress.class: other}}}
- GET http://shop.test/ => 404
- patch Ingress app: {spec: {ingressClassName: x}}
- GET http://shop.test/ => to web
- delete Ingress app
- resources Route == none
- resources Service == none
---
# By default, the status is written only for a class of raftgate, and only once the Ingress is served.
- settings: {ingress: {class: x, service: gateway/lb}}
- IngressClass x: {controller: k8s.io/ingress-nginx}
- Service gateway/lb: {type: LoadBalancer}
- Ingress app: {ingressClassName: x, defaultBackend: &web {service: {name: web, port: {number: 80}}}}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.9}]}}
- Ingress foreign: {ingressClassName: y, defaultBackend: *web}
- IngressClass x: {controller: raftgate.internal/ingress}
- object Ingress app /status/loadBalancer/ingress == [{ip:192.0.2.9}]
- patch Service gateway/lb: {status: {loadBalancer: {ingress: [{ip: 192.0.2.1}, {hostname: lb.test}]}}}
- object Ingress app /status/loadBalancer/ingress == [{ip:192.0.2.1},{hostname:lb.test}]
- object Ingress foreign /status == absent
- IngressClass x: {controller: k8s.io/ingress-nginx}
- patch Service gateway/lb: {status: {loadBalancer: {ingress: [{ip: 192.0.2.2}]}}}
- object Ingress app /status => 192.0.2.1
- IngressClass x: {controller: raftgate.internal/ingress}
- object Ingress app /status => 192.0.2.2
- proxies: {obstacle: late}
- Ingress new: {ingressClassName: x, defaultBackend: *web, rules: [{host: new.test}]}
- wait 5
- object Ingress new /status == absent
- proxies: {}
- object Ingress new /status => 192.0.2.2
---
- settings: {ingress: {class: x, status: Always, addresses: [192.0.2.1]}}
- Ingress app: {ingressClassName: x, rules: [{host: shop.test}]}
- object Ingress app /status == {loadBalancer:{ingress:[{ip:192.0.2.1}]}}
---
- settings: {ingress: {class: x, status: Never, addresses: [192.0.2.1]}}
- IngressClass x: {controller: raftgate.internal/ingress}
- Ingress app: {ingressClassName: x, rules: [{host: shop.test}]}
- object Ingress app /status == absent
---
# One Event has the findings, with the worst first. It is repeated before it expires.
- Ingress app: {ingressClassName: x, rules: [{host: shop.test}]}
- writes == GatewayClass ours
- patch Ingress app: {metadata: {annotations: {nginx.ingress.kubernetes.io/use-regex: maybe}}}
- object Event app => reason:Served,source:{component:raftgate},type:Warning
- object Event app /involvedObject == {apiVersion:networking.k8s.io/v1,kind:Ingress,name:app,namespace:shop,uid:uid-app}
- patch Ingress app: {metadata: {annotations: {nginx.ingress.kubernetes.io/use-regex: null, nginx.ingress.kubernetes.io/satisfy: any}}}
- object Event app => reason:Differs,source:{component:raftgate},type:Warning
- problems == none
- patch Ingress app: {metadata: {annotations: {nginx.ingress.kubernetes.io/enable-modsecurity: "true"}}}
- object Event app => respond with 500. `satisfy` is not supported
- object Event app => reason:Refused,source:{component:raftgate},type:Warning
- problems == Ingress shop/app is refused
- writes == Event shop/app
- wait 1799
- writes == none
- wait 1
- writes == Event shop/app
- patch Ingress app: {metadata: {annotations: null}}
- object Event app => reason:Served,source:{component:raftgate},type:Normal
- object Event app /message == all paths are served as written
- problems == none
---
# A Secret becomes one certificate for the hosts that have selected it.
- settings: {ingress: {class: x, defaultCertificate: gateway/default}}
- problems => `defaultCertificate`
- Secret gateway/default: {tls.crt: PEM, tls.key: KEY}
- resource Certificate k8s_gateway_default_ingress_default /default == true
- Ingress one: {ingressClassName: x, tls: &tls [{secretName: tls}], rules: [{host: shop.test}, {host: other.test}]}
- Ingress two: {ingressClassName: x, tls: *tls, rules: [{host: a.shop.test}]}
- resource Certificate k8s_shop_tls_ingress_tls /managedBy/hosts == [a.shop.test,shop.test]
- delete Ingress two
- resource Certificate k8s_shop_tls_ingress_tls /managedBy/hosts == [shop.test]
- problems == none
- Secret tls: {tls.crt: PEM}
- problems == Secret shop/tls tls.key is missing, or is not text; the previous certificate stays in use
- delete Ingress one
- resources Certificate == k8s_gateway_default_ingress_default
- problems == none
---
# The controller keeps the hashes and revocation lists of Secrets.
- Secret file: {auth: "ada:$apr1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/"}
- Secret map: {ada: "$apr1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/", bob: "$5$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB", token: private}
- Ingress app: {ingressClassName: x, defaultBackend: {service: {name: web, port: {number: 80}}}, rules: [{host: shop.test}]}
  annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: file}
- GET http://shop.test/ => guarded
- patch Ingress app: {metadata: {annotations: {nginx.ingress.kubernetes.io/auth-secret: map, nginx.ingress.kubernetes.io/auth-secret-type: auth-map}}}
- resource Consumer k8s_shop_map_ingress_map0 /passwords/1/username == bob
- report Ingress app => no token
- patch Ingress app: {metadata: {annotations: {nginx.ingress.kubernetes.io/auth-tls-secret: tls}}}
- GET https://shop.test/ => needs a certificate
- Secret tls: {ca.crt: PEM, ca.crl: list}
- GET https://shop.test/ => 500
---
# An unknown field stops the paths of its Ingress, and an unreadable one stops its hosts.
- Ingress open: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: &web {service: {name: web, port: {number: 80}}}}]}}]}
- Ingress app: {ingressClassName: x, later: 1, rules: [{host: shop.test, http: {paths: [{path: /app, pathType: Prefix, backend: *web}]}}]}
- GET http://shop.test/app => 500
- GET http://shop.test/ => to web
- patch Ingress app: {spec: {later: null, tls: 1}}
- GET http://shop.test/ => 500
- delete Ingress app
- GET http://shop.test/ => to web
- resource: {kind: Route, name: k8s_shop_taken_ingress_taken.test, spec: {hostnames: [other.test]}}
- Ingress taken: {ingressClassName: x, rules: [{host: taken.test}]}
- report Ingress taken => raftgate already has another
---
# Each change of a canary or an alias reaches all hosts that it affects.
- EndpointSlice pods: {addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}]}
  labels: {kubernetes.io/service-name: admin}
- Ingress main: {ingressClassName: x, defaultBackend: &web {service: {name: web, port: {number: 80}}}, rules: [{host: shop.test}]}
  annotations: {nginx.ingress.kubernetes.io/server-alias: alias.test}
- Ingress other: {ingressClassName: x, defaultBackend: *web, rules: [{host: other.test}]}
- GET http://other.test/ => to web
- Ingress canary: {ingressClassName: x, rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: admin, port: {number: 80}}}}]}}]}
  annotations: {nginx.ingress.kubernetes.io/canary: "true", nginx.ingress.kubernetes.io/canary-weight: "50"}
- GET http://other.test/ => to web, admin
- GET http://alias.test/ => to web, admin
- patch Ingress canary: {metadata: {annotations: null}}
- GET http://other.test/ => to web
- GET http://alias.test/ => to admin
- delete Ingress canary
- GET http://alias.test/ => to web
- delete Ingress main
- GET http://alias.test/ => 404
