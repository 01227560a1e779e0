# The flags of ingress-nginx.
- Ingress app: {paths: [Prefix / a]}
- missing == Services, Secrets, ConfigMap of ingress-nginx, Deployment of ingress-nginx
- object: {kind: Pod, metadata: {name: other}, spec: {containers: [{args: [/nginx-ingress-controller, --ingress-class=other, --watch-namespace=a]}]}}
- object: {kind: Pod, metadata: {name: unrelated}, spec: {containers: [{args: [/server, --watch-namespace=a]}]}}
- object: {metadata: {generateName: kindless}}
- skipped == Pod/default/unrelated (the check does not use such objects), Document/default/kindless (it has no `kind`), Pod/default/other (its `--ingress-class` is another)
- check app == none
- object:
    kind: Pod
    metadata: {name: nginx}
    spec:
      containers:
      - args: [/nginx-ingress-controller, --ingress-class=nginx, --watch-namespace, shop, --disable-catch-all, --watch-ingress-without-class, --default-backend-service=a/b, --tcp-services-configmap=a/b, --udp-services-configmap=a/b, --annotations-prefix=nginx.ingress.kubernetes.io, --default-ssl-certificate=, --v=2]
- 'check nginx == Unchanged `--enable-ssl-passthrough` is false; install with `ingress.sslPassthrough=false`; Differs `--default-backend-service`: unknown paths get raftgate''s own 404; write an Ingress with only a `defaultBackend`, or error pages; Differs `--disable-catch-all`: list the allowed hosts in `ingress.hostnames`; Differs `--tcp-services-configmap`: write a TCPRoute for each of its entries; Differs `--udp-services-configmap`: write a UDPRoute for each of its entries; Differs `--watch-ingress-without-class`: make the IngressClass the default; Differs `--watch-namespace`: list the namespaces in `discovery.namespaces`'
- check app == none
- Service a: {ports: [{port: 80}]}
- missing == Secrets, ConfigMap of ingress-nginx
- object: {kind: Pod, metadata: {name: nginx}, spec: {containers: [{args: [/nginx-ingress-controller, --watch-namespace-selector=a, --annotations-prefix=a.test, --enable-ssl-passthrough]}]}}
- check nginx => Refused `--annotations-prefix`
- check app == Differs it would be served, although `--watch-namespace-selector` may exclude it
- settings: {sslPassthrough: false}
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true}
- check app => `ssl-passthrough` applies in ingress-nginx
- check app => reads other annotations
---
# Without the flag, passthrough bypasses no guard.
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true, denylist-source-range: 192.0.2.1}
- check app => Refused `ssl-passthrough` would bypass
- object: {kind: Pod, metadata: {name: nginx}, spec: {containers: [{args: [/nginx-ingress-controller]}]}}
- 'check app == Differs `ssl-passthrough` is ignored by ingress-nginx, which lacks `--enable-ssl-passthrough`; set `ingress.sslPassthrough: false`, and check with `--ssl-passthrough false`'
---
# ConfigMaps, and Ingresses of other versions.
- object: {kind: ConfigMap, metadata: {namespace: ingress-nginx, name: kube-root-ca.crt}, data: {ca.crt: a}}
- object: {kind: ConfigMap, metadata: {name: nginx}, data: {plugins: a}}
- object: {kind: ConfigMap, metadata: {name: tcp, labels: {app.kubernetes.io/name: ingress-nginx}}, data: {"5432": "a/b:1", hsts: "FALSE", use-gzip: "", allow-snippet-annotations: "true"}}
- Ingress app: {paths: [Prefix / a], configuration-snippet: more_set_headers X-A:1;}
- skipped == ConfigMap/ingress-nginx/kube-root-ca.crt (it does not look like a ConfigMap of ingress-nginx), ConfigMap/default/nginx (it does not look like a ConfigMap of ingress-nginx)
- 'check tcp == Unchanged `allow-snippet-annotations`: is not read; raftgate applies snippets that only change headers, and refuses all others; Unchanged `hsts`: needs nothing, because raftgate behaves in the same way; Unchanged `use-gzip`: needs nothing, because raftgate behaves in the same way; Differs `5432`: write a TCPRoute or a UDPRoute for this port'
- check app == none
- object: {apiVersion: extensions/v1beta1, metadata: {name: old}, spec: {ingressClassName: nginx, rules: []}}
- check old == Refused `apiVersion` must be networking.k8s.io/v1
---
# Differences that need no Event.
- Ingress app: {paths: [Prefix / a], upstream-hash-by: $host}
- check app == Unchanged the move assigns each client to a new pod once
- Ingress app: {paths: [Prefix / a], affinity: cookie}
- check app => a new pod once
- Ingress app: {paths: [Prefix / a], denylist-source-range: 192.0.2.1, server-snippet: more_set_headers X-A:1;}
- check app => a snippet changes the backend's responses
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users, configuration-snippet: proxy_set_header X-A $http_authorization;}
- check app => the backend does not get `Authorization`
- Ingress app: {host: "", paths: [Prefix /a a], default: b}
- check app => its `defaultBackend` serves unknown hosts
- Ingress app: {default: b, spec: {rules: null}}
- check app == none
---
# Snippets that change only the request need no finding.
- Ingress app: {paths: [Prefix / a, Prefix /a b], denylist-source-range: 192.0.2.1, configuration-snippet: proxy_set_header X-A b;}
- check app == none
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users, configuration-snippet: proxy_set_header X-A b;}
- check app => Differs `auth-secret` works only if
- Secret users: {auth: "ada:$5$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB"}
- check app == none
- Ingress app: {paths: [Prefix / a], configuration-snippet: "proxy_set_header X-A $http_authorization; more_set_headers X-B:1;"}
- check app == none
- Ingress solver: {paths: [Prefix /.well-known/acme-challenge/a a], denylist-source-range: 192.0.2.1}
- check solver == none
---
# Settings of ingress-nginx that do not affect this Ingress.
- object: {kind: ConfigMap, metadata: {name: ingress}, data: {own-key: a}}
- object: {kind: ConfigMap, metadata: {name: nginx-ingress}, data: {allow-snippet-annotations: "false", annotation-value-word-blocklist: "lua,"}}
- object: {kind: Pod, metadata: {name: nginx}, spec: {containers: [{args: [/nginx-ingress-controller, --annotations-prefix=a.test]}]}}
- skipped == ConfigMap/default/ingress (it does not look like a ConfigMap of ingress-nginx)
- missing == Services, Secrets
- Ingress app: {paths: [Prefix / a], b.test/note: a}
- check app == none
- Ingress app: {paths: [Prefix / a], ssl-redirect: true}
- check app == Differs ingress-nginx reads other annotations than raftgate, because of `--annotations-prefix`
- object: {kind: IngressClass, metadata: {name: nginx, annotations: {ingressclass.kubernetes.io/is-default-class: "false"}}}
- Ingress classless: {host: other.test, spec: {ingressClassName: ""}}
- check classless => it has no class
---
# A flag without a value is true. A rule without a host needs no finding.
- object: {kind: Pod, metadata: {name: nginx}, spec: {containers: [{args: [/nginx-ingress-controller, --default-ssl-certificate, --enable-ssl-passthrough]}]}}
- check nginx => set `ingress.defaultCertificate` to true
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true}
- Ingress hostless: {host: "", paths: [Prefix / a]}
- check hostless == none
