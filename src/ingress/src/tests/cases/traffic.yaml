# An Ingress without annotations.
- Ingress app: {host: Shop.Test, paths: [Prefix / a]}
- resources Route == k8s_shop_app_ingress_shop.test
- resource Route k8s_shop_app_ingress_shop.test == {hostnames:[shop.test],listeners:[k8s_ingress-http,k8s_ingress-https],rules:[{backendRefs:[{name:k8s_shop_a_ingress_80}],filters:[{requestHeaderModifier:{remove:[Proxy],set:[{name:X-Forwarded-Scheme,template:{header:x-forwarded-proto}},{name:X-Real-IP,template:{address}},{name:X-Scheme,template:{header:x-forwarded-proto}}]},type:RequestHeaderModifier}],matches:[{path:{type:PathPrefix,value:/}}]}]}
- resource Service k8s_shop_a_ingress_80 == {discovery:{service:shop/a:80,source:k8s}}
- Ingress app: {host: "*.shop.test", paths: [Prefix / a]}
- resources Route == k8s_shop_app_ingress__any.shop.test
- http://a.shop.test/ => a /
- http://a.b.shop.test/ => no route
---
# Limits and timeouts.
- Ingress app: {paths: [Prefix / a], proxy-body-size: 8m, proxy-read-timeout: 20, proxy-send-timeout: 30, proxy-connect-timeout: 3}
- resource Route k8s_shop_app_ingress_shop.test /rules/0/limits == {maxRequestBody:8MiB}
- has => idle:30s
- has => connectTimeout:3s
- event app => none
- Ingress app: {paths: [Prefix / a], proxy-body-size: 0m, proxy-read-timeout: 20, proxy-send-timeout: 10, proxy-connect-timeout: 9999}
- lacks => maxRequestBody
- has => idle:20s
- has => connectTimeout:600s
- event app => Differs `proxy-send-timeout` is ignored
- Ingress app: {paths: [Prefix / a], proxy-read-timeout: 9999999, proxy-connect-timeout: 0}
- has => idle:168h
- has => connectTimeout:1s
- Ingress app: {paths: [Prefix / a], proxy-send-timeout: 300}
- lacks => idle
- event app => none
# A message does not name the field of raftgate's resource.
- Ingress app: {paths: [Prefix / a], proxy-body-size: large, proxy-read-timeout: 5s, server-alias: "a..b c.test"}
- 'event app == Unchanged `proxy-read-timeout` is ignored, as in ingress-nginx: it must be a whole number without a unit; Differs `proxy-body-size` is ignored: must be a number of bytes, or a size such as "64KiB" or "10MB", found "large"; Differs `server-alias` is ignored: a hostname must consist of dot-separated labels of 1 to 63 letters, digits, hyphens and underscores, with no hyphen at either end'
- http://c.test/ => a /
---
# Protocols and balancing. Ingresses with different settings get different services.
- Ingress plain: {paths: [Prefix /plain a], backend-protocol: http}
- resource Service k8s_shop_a_ingress_80 == {discovery:{service:shop/a:80,source:k8s}}
- Ingress app: {paths: [Prefix / a], backend-protocol: HTTPS}
- has => protocol:https,tls:{insecureSkipVerify:true}
- / => a+tls /
- /plain => a /plain
- Ingress app: {paths: [Prefix / a], load-balance: round_robin}
- has => loadBalancing:{policy:RoundRobin}
- Ingress app: {paths: [Prefix / a], backend-protocol: GRPC, load-balance: ewma}
- has => protocol:h2c}
- has => loadBalancing:{policy:PeakEwma}
- Ingress app: {paths: [Prefix / a], backend-protocol: GRPCS, load-balance: ewma, upstream-hash-by: $binary_remote_addr}
- has => protocol:h2,tls:{insecureSkipVerify:true}
- has => loadBalancing:{hashOn:address,policy:ConsistentHash}
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $host}
- has => hashOn:host,
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $uri}
- has => hashOn:path,
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $http_x_user}
- has => hashOn:header:x-user,
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $cookie_id}
- has => hashOn:cookie:id,
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $arg_id}
- has => hashOn:query:id,
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $arg_id$host}
- lacks => hashOn
- event app => Differs `upstream-hash-by` is ignored
---
# Sessions and CORS.
- Ingress app: {paths: [Prefix / a], affinity: cookie, session-cookie-name: id, session-cookie-samesite: Strict, session-cookie-expires: 60, session-cookie-max-age: 120}
- resource Route k8s_shop_app_ingress_shop.test /rules/0/sessionPersistence == {absoluteTimeout:120s,cookie:{lifetimeType:Permanent,name:id,path:/,sameSite:Strict}}
- Ingress app: {paths: ["Specific /a.b/c a", "Specific /x/y|/z a", "Specific /end$ a"], use-regex: true, affinity: cookie, session-cookie-expires: 60}
- has => absoluteTimeout:60s
- has => name:INGRESSCOOKIE,path:/end}
- lacks => path:/a
- lacks => path:/x
- Ingress app: {paths: [Prefix / a], affinity: ip, enable-cors: false, cors-max-age: 5}
- lacks => sessionPersistence
- lacks => CORS
- event app => Differs `affinity` is ignored
- Ingress app: {paths: [Prefix / a], enable-cors: true}
- resource Route k8s_shop_app_ingress_shop.test /rules/0/filters/0/cors == {allowCredentials:false,allowHeaders:[DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization],allowMethods:[GET,PUT,POST,DELETE,PATCH,OPTIONS],allowOrigins:[*],exposeHeaders:[],maxAge:1728000}
- Ingress app: {paths: [Prefix / a], enable-cors: "1", cors-allow-origin: "https://*.a.test", cors-allow-methods: "GET, PUT", cors-allow-headers: X-A, cors-expose-headers: X-B, cors-max-age: 0}
- resource Route k8s_shop_app_ingress_shop.test /rules/0/filters/0/cors == {allowCredentials:true,allowHeaders:[X-A],allowMethods:[GET,PUT],allowOrigins:[https://*.a.test],exposeHeaders:[X-B],maxAge:1}
- event app => has a wildcard
- Ingress app: {paths: [Prefix / a], enable-cors: true, cors-allow-origin: "https://a.test", cors-allow-credentials: false}
- has => allowCredentials:false
---
# The conditions and weights of a canary.
- Ingress main: {paths: [Prefix / a]}
- Ingress canary: {paths: [Prefix / b], canary: true, canary-by-header: X-C, canary-by-header-value: "yes", canary-by-header-pattern: other, canary-by-cookie: c.d}
- / x-c:yes => b /
- / x-c:always => a /
- / x-c:other => a /
- / cookie:x=1;c.d=always => b /
- / cookie:cxd=always => a /
- / cookie:xc.d=always => a /
- / cookie:c.d=alwaysx => a /
- / cookie:c.d=never x-c:yes => b /
- Ingress canary: {paths: [Prefix / b], canary: true, canary-by-header: X-C, canary-by-header-pattern: be|ta, canary-by-cookie: c, canary-weight: 30}
- / x-c:xbex => b /
- / cookie:c=never => a /
- has => [{name:k8s_shop_a_ingress_80,weight:70},{name:k8s_shop_b_ingress_80,weight:30}]
- Ingress canary: {paths: [Prefix / b], canary: true, canary-weight: 30, canary-weight-total: 1000}
- has => weight:970
- Ingress canary: {paths: [Prefix / b], canary: true, canary-weight: 300, canary-weight-total: 1000}
- has => weight:700
- Ingress canary: {paths: [Prefix / b], canary: true, canary-weight: 300, canary-weight-total: 10, canary-by-header: X-C, canary-by-header-pattern: "(?!a)"}
- has => [{name:k8s_shop_a_ingress_80,weight:0},{name:k8s_shop_b_ingress_80,weight:100}]
- event canary => Differs `canary-by-header` is ignored
- Ingress canary: {paths: [Prefix / a], canary: true, canary-weight: 30}
- / => a /
# A canary from another namespace gets nothing, and `canary: false` is an ordinary Ingress.
- Ingress team/thief: {paths: [Prefix / c], canary: true, canary-weight: 100}
- event thief => no Ingress in its namespace has that path
- Ingress canary: {paths: [Prefix /b b], canary: false, canary-by-header: auth}
- /b => b /b
- / => a /
---
# Variables in headers and redirects.
- Ingress app:
    paths: [Prefix /app a]
    configuration-snippet: |
      proxy_set_header X-A "$host $best_http_host $uri $request_id $http_x_b $cookie_c ${arg_d}e";
      proxy_set_header X-B $ingress_name$location_path;
      proxy_set_header X-Real-IP 1;
      proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
      proxy_set_header X-Same $http_x_same;
      proxy_set_header Connection close;
      add_header X-Empty "" always;
      more_set_headers 'X-Quote: \'a\\b\c';
- event app => none
- resource Route k8s_shop_app_ingress_shop.test /rules/1/filters == [{requestHeaderModifier:{remove:[Proxy],set:[{name:X-A,template:{host} {header:host} {path} {requestId} {header:x-b} {cookie:c} {query:d}e},{name:X-B,value:app/app},{name:X-Forwarded-Scheme,template:{header:x-forwarded-proto}},{name:X-Real-IP,value:1},{name:X-Scheme,template:{header:x-forwarded-proto}}]},type:RequestHeaderModifier},{responseHeaderModifier:{set:[{name:X-Quote,value:'a\\b\\c}]},type:ResponseHeaderModifier}]
- Ingress app: {paths: [Prefix / a], temporal-redirect: "https://new.test/$request_method$uri?a=$args&h=$http_host", temporal-redirect-code: 307, permanent-redirect: /never, server-snippet: more_set_headers X-A:1;}
- /a?q => 307 https://new.test/GET/a?a=q&h=shop.test
- has => set:[{name:X-A,value:1}]
- Ingress app: {paths: [Prefix / a], permanent-redirect: "http://new.test:8080$request_uri"}
- /a?q => 301 http://new.test:8080/a?q
---
# A rewrite to the path itself changes nothing, and other targets must be paths.
- Ingress root: {paths: [Prefix / b]}
- Ingress app: {paths: [Prefix /app a], rewrite-target: /app}
- /app/x => a /app/x
- /APP => b /APP
- Ingress app: {paths: [Prefix /app a], rewrite-target: relative}
- /app => 500
- Ingress app: {paths: [Prefix /app a], rewrite-target: "/b?"}
- event app => `rewrite-target` must start with `/`, and must not end with `?`
- Ingress app: {paths: [Prefix /app a], rewrite-target: "$scheme://new.test/"}
- /app?q => 302 http://new.test/?q
---
# Specs that are empty, invalid, or have only a default backend.
- Ingress empty: {spec: {rules: null}}
- event empty == Refused `spec` has neither `rules` nor a `defaultBackend`
- Ingress default: {default: a, spec: {rules: null}}
- http://any.test/x => a /x
- Ingress canary: {default: b, canary: true, canary-weight: 5, spec: {rules: null}}
- http://any.test/x => a,b /x
- Ingress app: {spec: {rules: [{host: shop.test, http: {paths: [{backend: {service: {name: c, port: {name: http}}}}, {path: /bucket, backend: {resource: {}}}]}}]}}
- /x => c:http /x
- /bucket => 500
- event app => its backend is not a Service
- Service c: {ports: [{name: http, port: 80, protocol: TCP}]}
- event default == Differs shop/a:80 responds with 503, because the Service does not exist
- 'event app == Refused the path /bucket responds with 500: its backend is not a Service'
- Ingress broken: {spec: {rules: [{host: shop.test, http: 1}]}}
- /x => 500
---
# `hostnames` limits rules and aliases.
- settings: {hostnames: ["*.shop.test"]}
- Ingress app: {host: a.shop.test, paths: [Prefix / a], server-alias: "b.shop.test,other.test"}
- Ingress hostless: {host: "", paths: [Prefix / b]}
- http://b.shop.test/ => a /
- http://other.test/ => no route
- event app == Refused other.test is not served, because it is not in `ingress.hostnames`
- event hostless => Refused a rule without a host is not served
---
# An alias wins against a redirect, and then the older Ingress wins.
- Ingress redirecting: {paths: [Prefix / a], from-to-www-redirect: true}
- Ingress old: {host: old.test, paths: [Prefix / b], server-alias: www.shop.test}
- Ingress new: {host: new.test, paths: [Prefix / c], server-alias: www.shop.test}
- http://www.shop.test/ => b /
---
# Only a plain host is redirected, and not from a host or an alias of the same Ingress.
- Ingress app: {default: a, from-to-www-redirect: true, server-alias: "www.other.test shop.test", spec: {rules: [{host: shop.test}, {host: www.shop.test}, {host: other.test}, {host: "*.wild.test"}, {}]}}
- resources Route == k8s_shop_app_ingress k8s_shop_app_ingress__any.wild.test k8s_shop_app_ingress_other.test k8s_shop_app_ingress_shop.test k8s_shop_app_ingress_www.other.test k8s_shop_app_ingress_www.shop.test
- event app => none
- http://www.shop.test/ => a /
- http://www.other.test/ => a /
---
# A canary does not make an alias a host, and an Ingress without a time is the youngest.
- object: {kind: Ingress, metadata: {namespace: shop, name: draft, annotations: {}}, spec: {defaultBackend: {service: {name: c, port: {number: 80}}}, rules: [{host: shop.test}]}}
- Ingress app: {default: a, server-alias: alias.test}
- Ingress canary: {host: alias.test, paths: [Prefix / b], canary: true}
- http://alias.test/ => a /
---
# More forms of snippets.
- Ingress app: {paths: [Prefix / a], configuration-snippet: "proxy_set_header Host inner.test; proxy_set_header X-A ${host}a; add_header X-B 1 always; add_header X-C 2 always;"}
- has => {name:Host,value:inner.test},{name:X-A,template:{host}a}
- has => add:[{name:X-B,value:1},{name:X-C,value:2}]
- Ingress app: {paths: [Prefix / a], configuration-snippet: more_set_headers;}
- / => 500
---
# The path of a cookie.
- Ingress app: {paths: ["Specific /x/y+|/z a"], use-regex: true, affinity: cookie}
- has => name:INGRESSCOOKIE,path:/}
- Ingress app: {paths: ["Specific /x/(y|z) a"], use-regex: true, affinity: cookie}
- has => name:INGRESSCOOKIE,path:/x}
- Ingress plain: {paths: [Prefix /a.b a], affinity: cookie}
- has => name:INGRESSCOOKIE,path:/a.b}
# Next to expressions, a challenge stays exact.
- Ingress solver: {paths: [Prefix /.well-known/acme-challenge/a solver]}
- /.well-known/acme-challenge/a => solver /.well-known/acme-challenge/a
- /.well-known/acme-challenge/ab => 404
