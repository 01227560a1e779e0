# A canary covers every path of its main Service, on all hosts, with the guards of each.
- Ingress main: {paths: [Prefix /shop a, Prefix /api a, Prefix /other b]}
- Ingress second: {host: other.test, paths: [Prefix / a], whitelist-source-range: 192.0.2.0/24}
- Ingress canary: {paths: [Specific /shop c], canary: true, canary-by-header: X-Canary, canary-weight: 10}
- /api x-canary:always => c /api
- /api x-canary:never => a /api
- /api => a,c /api
- /other x-canary:always => b /other
- http://other.test/ x-canary:always => [addresses] c /
- event canary => none
- Ingress younger: {paths: [Prefix /api d], canary: true, canary-weight: 100}
- /api => a,c /api
- event younger => already has the canary of shop/canary
# A canary without a Service has no pods, and gets no requests.
- Service a: {ports: [{port: 80}]}
- /api x-canary:always => a /api
---
# An affinity cookie has the path of its rule.
- Ingress two: {paths: [Prefix /a a, Prefix /b.c/ b], affinity: cookie}
- Ingress regex: {host: other.test, paths: ["Specific /c(/|$)(.*) a", "Specific /d/v[12] a"], affinity: cookie, rewrite-target: /$2}
- Ingress own: {paths: [Prefix /e a], affinity: cookie, session-cookie-path: /own}
- has => {name:INGRESSCOOKIE,path:/a}
- has => {name:INGRESSCOOKIE,path:/b.c/}
- has => {name:INGRESSCOOKIE,path:/c}
- has => {name:INGRESSCOOKIE,path:/d}
- has => {name:INGRESSCOOKIE,path:/own}
---
# `ssl-passthrough` can be disabled. The root's backend expects TLS in both cases.
- Ingress dashboard: {paths: [Specific / a], ssl-passthrough: true}
- has => mode:Passthrough
- Ingress admin: {paths: [Prefix /admin b], whitelist-source-range: 192.0.2.0/24}
- /admin => 500
- settings: {sslPassthrough: false}
- lacks => Passthrough
- https://shop.test/ => a+tls /
- https://shop.test/admin => [addresses] b /admin
---
# A backend may name the targetPort.
- Service a: {ports: [{port: 443, targetPort: 8443}, {port: 8443, targetPort: 9000, protocol: UDP}]}
- Ingress app: {paths: [Prefix /one a:8443, Prefix /two a:9000]}
- /one => a:443 /one
- event app => has no TCP port 9000; valid values are 443
---
- Ingress send: {paths: [Prefix /send a], proxy-send-timeout: 5}
- lacks => idle
- Ingress upload: {paths: [Prefix /upload a], proxy-send-timeout: 900}
- has => idle:900s
---
# Backends get verified values, and never `Proxy`.
- Ingress app: {paths: [Prefix / a]}
- has => remove:[Proxy]
- has => {name:X-Scheme,template:{header:x-forwarded-proto}}
- has => {name:X-Forwarded-Scheme,template:{header:x-forwarded-proto}}
- has => {name:X-Real-IP,template:{address}}
---
- Ingress app: {paths: [Prefix / a], enable-cors: true, cors-allow-origin: "capacitor://localhost, https://a.test", whitelist-source-range: "10.0.0.1/24, 10.0.0.2/24"}
- event app => none
- has => allowOrigins:[capacitor://localhost,https://a.test]
- has => allow:[10.0.0.0/24]
---
# Snippets may change headers. Those of a server apply to the whole host.
- Ingress app:
    paths: [Prefix /app a]
    configuration-snippet: |
      # deny all;
      more_set_headers "X-Frame-Options: DENY" 'X-Id: {$req_id}';
      more_clear_headers X-Powered-By; add_header Link "</a;b>; rel=\"x\"" always;
      proxy_set_header l5d-dst-override $service_name.$namespace.svc.cluster.local:$service_port;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Authorization "";
- Ingress other: {paths: [Prefix /other b], server-snippet: 'more_set_headers "X-Host: 1"; proxy_set_header X-Unused 1;'}
- event app => none
- has => remove:[X-Powered-By],set:[{name:X-Frame-Options,value:DENY},{name:X-Host,value:1},{name:X-Id,template:{{{requestId}}}}]
- has => add:[{name:Link,value:</a;b>; rel=\x\}]
- has => remove:[Authorization,Proxy],set:[{name:l5d-dst-override,value:a.shop.svc.cluster.local:80}
- lacks => X-Unused
---
# An administrator can accept the loss of a snippet for one Ingress.
- Ingress one: {paths: [Prefix /one a], configuration-snippet: gzip on;}
- Ingress two: {paths: [Prefix /two a], configuration-snippet: deny all;}
- event one => add shop/one:configuration-snippet to `ingress.ignoreAnnotations`
- settings: {ignoreAnnotations: ["shop/one:configuration-snippet", "other/two:configuration-snippet"]}
- /one => a /one
- /two => 500
---
# Istio's manual sets the host like this. A rewrite may add parameters.
- Ingress app: {paths: ["Prefix /side(/|$)(.*) a"], upstream-vhost: "$service_name.$namespace.svc:$service_port", rewrite-target: "/$2?module=a%20b&from=$2$3"}
- event app => none
- has => {name:Host,value:a.shop.svc:80}
- has => add:[{name:module,value:a b},{name:from,template:{capture:2}}]
- /side/x => a /x
---
# `ssl-passthrough` would expose all paths, so it needs the root, and counts only on the oldest Ingress.
- Ingress public: {paths: [Prefix /public a], ssl-passthrough: true}
- Ingress plain: {host: other.test, paths: [Prefix /x a]}
- Ingress younger: {host: other.test, paths: [Prefix / b], ssl-passthrough: true}
- lacks => Passthrough
---
# A location with `add_header` inherits none from its server.
- Ingress app:
    paths: [Prefix / a]
    server-snippet: add_header X-A 1 always;
    configuration-snippet: proxy_set_header Host $host; add_header Link a always; add_header link b always;
- event app => none
- has => responseHeaderModifier:{add:[{name:Link,value:a, b}]}
