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
# A higher feature level applies without a change of the Ingress.
- level: 27
- Ingress moved: {ingressClassName: x, rules: [{host: shop.test}]}
  annotations: {nginx.ingress.kubernetes.io/permanent-redirect: "https://new.test/?from=$host"}
- GET http://shop.test/ => 500
- level: 29
- GET http://shop.test/ => 301
