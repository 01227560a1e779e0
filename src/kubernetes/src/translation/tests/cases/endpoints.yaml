# Terminating pods get requests only if no pod is ready.
- endpoints shop/web == the Service has no ready endpoint
- EndpointSlice one:
    addressType: IPv4
    ports: &ports [{name: metrics, port: 9000}, {name: http, port: 8080}]
    endpoints:
    - &stopping {addresses: [10.0.0.2], conditions: {ready: false, serving: true, terminating: true}}
    - {addresses: [10.0.0.1, 10.0.1.1], conditions: {ready: true}, zone: east}
    - {addresses: [10.0.0.3], conditions: {ready: false, serving: false, terminating: true}}
    - {addresses: [10.0.0.4], conditions: {ready: false, serving: true}}
  labels: &web {kubernetes.io/service-name: web}
- endpoints shop/web:http == 10.0.0.1:8080 Ready zone=east, 10.0.0.2:8080 Draining
- patch EndpointSlice one: {endpoints: [*stopping]}
- endpoints shop/web:80 == 10.0.0.2:8080 Ready
- EndpointSlice team/one: {addressType: IPv4, ports: *ports, endpoints: [{addresses: [10.0.0.5]}]}
  labels: *web
- EndpointSlice portless: {addressType: IPv4, ports: [{name: metrics, port: 9000}], endpoints: [{addresses: [10.0.0.6]}]}
  labels: *web
- EndpointSlice names: {addressType: FQDN, ports: *ports, endpoints: [{addresses: [a.test]}]}
  labels: *web
- endpoints shop/web == 10.0.0.2:8080 Ready, slices of type FQDN are not supported
- delete EndpointSlice names
- patch EndpointSlice one: {metadata: {labels: {kubernetes.io/service-name: admin}}}
- endpoints shop/web == the Service has no ready endpoint
- endpoints shop/admin == 10.0.0.2:8080 Ready
- Service admin: {ports: [{name: http, port: 80}, {name: metrics, port: 90}]}
- endpoints shop/admin:90 == 10.0.0.2:9000 Ready
- endpoints shop/admin => does not have exactly one TCP port
---
# A pod keeps the address of the Service's first family. Addresses of the node itself are refused.
- Service web: {ipFamilies: [IPv6, IPv4], ports: [{port: 80}]}
- EndpointSlice four: {addressType: IPv4, ports: &ports [{port: 80}], endpoints: [{addresses: [10.0.0.1], targetRef: {name: a}}]}
  labels: &web {kubernetes.io/service-name: web}
- EndpointSlice six: {addressType: IPv6, ports: *ports, endpoints: [{addresses: ["fd00::1"], targetRef: {name: a}}]}
  labels: *web
- endpoints shop/web == fd00::1:80 Ready
- patch EndpointSlice four: {endpoints: [{addresses: [127.0.0.1]}, {addresses: [169.254.0.1]}, {addresses: [0.0.0.0]}, {addresses: [a.test]}]}
- patch EndpointSlice six: {endpoints: [{addresses: ["::1"]}, {addresses: ["fe80::1"]}, {addresses: ["::"]}, {addresses: ["::ffff:127.0.0.1"]}]}
- endpoints shop/web == a.test is not in `allowedNetworks`
---
# Node ports are those of ready nodes, which must have a pod if the policy is `Local`.
- settings: {via: NodePort}
- Node a: {}
  status: {conditions: &ready [{type: Ready, status: "True"}], addresses: [{type: ExternalIP, address: 192.0.2.1}, {type: InternalIP, address: 10.9.0.1}]}
- Node b: {}
  status: {conditions: *ready, addresses: [{type: InternalIP, address: 10.9.0.2}]}
- Node down: {}
  status: {conditions: [{type: DiskPressure, status: "True"}, {type: Ready, status: "False"}], addresses: [{type: InternalIP, address: 10.9.0.3}]}
- Service web: {ports: [{port: 80, nodePort: 30080}]}
- endpoints shop/web == the Service has no ready endpoint
- EndpointSlice one:
    addressType: IPv4
    ports: [{port: 80}]
    endpoints: [{addresses: [10.0.0.1], nodeName: a}, {addresses: [10.0.0.2], nodeName: b, conditions: {ready: false, serving: true, terminating: true}}]
  labels: {kubernetes.io/service-name: web}
- endpoints shop/web == 10.9.0.1:30080 Ready, 10.9.0.2:30080 Ready
- patch Service web: {spec: {externalTrafficPolicy: Local}}
- endpoints shop/web == 10.9.0.1:30080 Ready
- Service web: {ports: [{port: 80}]}
- endpoints shop/web == the Service has no node port
---
- settings: {via: LoadBalancer, namespaces: [shop]}
- EndpointSlice one: {addressType: IPv4, ports: [{name: http, port: 8080}], endpoints: [{addresses: [10.0.0.1]}]}
  labels: {kubernetes.io/service-name: web}
- endpoints shop/web == the Service has no load balancer
- patch Service web: {status: {loadBalancer: {ingress: [{hostname: lb.test}]}}}
- endpoints shop/web == lb.test:80 Ready
---
# A hostname cannot be checked against `allowedNetworks`.
- settings: {via: LoadBalancer, allowedNetworks: [192.0.2.0/24]}
- EndpointSlice one: {addressType: IPv4, ports: [{name: http, port: 8080}], endpoints: [{addresses: [10.0.0.1]}]}
  labels: {kubernetes.io/service-name: web}
- patch Service web: {status: {loadBalancer: {ingress: [{hostname: lb.test}, {ip: 192.0.2.1}]}}}
- endpoints shop/web == 192.0.2.1:80 Ready, lb.test is not in `allowedNetworks`
