# A listener is served as long as one of its certificates is valid.
- Secret keyless: {tls.crt: PEM}
- Secret badkey: {tls.crt: PEM, tls.key: text}
- Secret badchain: {tls.crt: text, tls.key: KEY}
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: none, port: 1, protocol: HTTPS}
    - {name: missing, port: 2, protocol: HTTPS, tls: {certificateRefs: [{name: missing}]}}
    - {name: kind, port: 3, protocol: HTTPS, tls: {certificateRefs: [{kind: ConfigMap, name: tls}]}}
    - {name: group, port: 4, protocol: HTTPS, tls: {certificateRefs: [{group: other, name: tls}]}}
    - {name: keyless, port: 5, protocol: HTTPS, tls: {certificateRefs: [{name: keyless}]}}
    - {name: broken, port: 6, protocol: HTTPS, tls: {certificateRefs: [{name: badkey}, {name: badchain}]}}
    - {name: half, port: 7, protocol: HTTPS, tls: {certificateRefs: [{name: missing}, {group: "", kind: Secret, name: tls}]}}
- status Gateway edge == Accepted(ListenersNotValid) Programmed !ResolvedRefs(ListenersNotResolved)
- status Gateway edge none == Accepted !ResolvedRefs(InvalidCertificateRef) !Programmed(Invalid) routes=0
- status Gateway edge missing == Accepted !ResolvedRefs(InvalidCertificateRef) !Programmed(Invalid) routes=0
- status Gateway edge kind => !ResolvedRefs(InvalidCertificateRef)
- status Gateway edge half == Accepted !ResolvedRefs(InvalidCertificateRef) Programmed routes=0
- object Gateway edge /status/listeners/1/conditions/1/message == Secret shop/missing does not exist, or its type is not kubernetes.io/tls
- object Gateway edge /status/listeners/4/conditions/1/message => tls.key is missing
- object Gateway edge /status/listeners/5/conditions/1/message => Secret shop/badkey
- resources Listener == k8s_shop_edge_half
- resources Certificate == k8s_shop_tls
- resource Certificate k8s_shop_tls /certificate == PEM
- resource Certificate k8s_shop_tls => no PRIVATE KEY
# A Secret that is corrected or deleted takes effect.
- Secret keyless: {tls.crt: PEM, tls.key: KEY}
- status Gateway edge keyless == Accepted ResolvedRefs Programmed routes=0
- delete Secret tls
- resources Certificate == k8s_shop_keyless
# The status of a listener waits for its certificate.
- proxies: {obstacle: late}
- Secret missing: {tls.crt: PEM, tls.key: KEY}
- wait 5
- status Gateway edge half == Accepted !ResolvedRefs(InvalidCertificateRef) ?Programmed(Pending) routes=0
---
# A Secret in another namespace needs a grant, and the status does not reveal whether it exists.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{namespace: vault, name: tls}]}}]}
- status Gateway edge https => !ResolvedRefs(RefNotPermitted)
- Secret vault/tls: {tls.crt: PEM, tls.key: KEY}
- status Gateway edge == !Accepted(ListenersNotValid) !Programmed(Invalid) !ResolvedRefs(ListenersNotResolved)
- ReferenceGrant vault/all: {from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: shop}], to: [{group: "", kind: Secret}]}
- status Gateway edge == Accepted Programmed ResolvedRefs
- resource Listener k8s_shop_edge_https /tls == {certificateRefs:[{name:k8s_vault_tls}]}
# The grant for Gateways does not cover their sets.
- patch Gateway edge: {spec: {allowedListeners: {namespaces: {from: Same}}}}
- ListenerSet more: {parentRef: {name: edge}, listeners: [{name: https, port: 444, protocol: HTTPS, tls: {certificateRefs: [{namespace: vault, name: tls}]}}]}
- status ListenerSet more https => !ResolvedRefs(RefNotPermitted)
- delete ReferenceGrant vault/all
- resources Certificate == none
---
# An issuer must be offered to the namespace, and needs a hostname.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: a, port: 1, protocol: HTTPS, hostname: shop.test, tls: {options: &issuer {raftgate.internal/acme-issuer: ca, other.test/option: x}}}
    - {name: hostless, port: 2, protocol: HTTPS, tls: {options: *issuer}}
    - {name: typo, port: 3, protocol: HTTPS, tls: {certificateRefs: [{name: tls}], options: {raftgate.internal/issuer: ca}}}
- resource: {kind: ACMEIssuer, name: ca, spec: {directory: "https://ca.test/", offeredTo: [other]}}
- status Gateway edge a == Accepted !ResolvedRefs(RefNotPermitted) !Programmed(Invalid) routes=0
- resource: {kind: ACMEIssuer, name: ca, spec: {directory: "https://ca.test/", offeredTo: [shop]}}
- status Gateway edge a == Accepted ResolvedRefs Programmed routes=0
- status Gateway edge hostless => !ResolvedRefs(InvalidCertificateRef)
- status Gateway edge typo == !Accepted(UnsupportedValue) ResolvedRefs !Programmed(Invalid) routes=0
- resource Certificate k8s_shop_edge_a == {acme:{hosts:[shop.test],issuer:ca}}
- resource Listener k8s_shop_edge_a /tls == {certificateRefs:[{name:k8s_shop_edge_a}]}
---
# Client certificates. The entry of a port replaces the default.
- ConfigMap broken: {ca.crt: text}
- ConfigMap vault/ca: {ca.crt: PEM}
- Gateway edge:
    gatewayClassName: ours
    tls:
      frontend:
        default: {validation: {caCertificateRefs: [{name: ca}]}}
        perPort:
        - {port: 2, tls: {}}
        - {port: 3, tls: {validation: {mode: AllowInsecureFallback, caCertificateRefs: [{name: ca}, {name: broken}, {name: ca}]}}}
        - {port: 4, tls: {validation: {caCertificateRefs: [{name: missing}]}}}
        - {port: 5, tls: {validation: {caCertificateRefs: [{kind: Service, name: web}]}}}
        - {port: 6, tls: {validation: {caCertificateRefs: [{namespace: vault, name: ca}]}}}
    listeners:
    - {name: default, port: 1, protocol: HTTPS, tls: &tls {certificateRefs: [{name: tls}]}}
    - {name: open, port: 2, protocol: HTTPS, tls: *tls}
    - {name: lenient, port: 3, protocol: HTTPS, tls: *tls}
    - {name: missing, port: 4, protocol: HTTPS, tls: *tls}
    - {name: kind, port: 5, protocol: HTTPS, tls: *tls}
    - {name: far, port: 6, protocol: HTTPS, tls: *tls}
    - {name: http, port: 80, protocol: HTTP}
- resource Listener k8s_shop_edge_default /tls == {certificateRefs:[{name:k8s_shop_tls}],clientAuth:Require,clientCA:PEM}
- resource Listener k8s_shop_edge_open /tls == {certificateRefs:[{name:k8s_shop_tls}]}
- resource Listener k8s_shop_edge_lenient /tls == {certificateRefs:[{name:k8s_shop_tls}],clientAuth:InsecureFallback,clientCA:PEM\nPEM}
- resource Listener k8s_shop_edge_http /tls == absent
- status Gateway edge lenient == Accepted !ResolvedRefs(InvalidCACertificateRef) Programmed routes=0
- status Gateway edge missing == !Accepted(NoValidCACertificate) !ResolvedRefs(InvalidCACertificateRef) !Programmed(Invalid) routes=0
- status Gateway edge kind => !Accepted(NoValidCACertificate) !ResolvedRefs(InvalidCACertificateKind)
- status Gateway edge far => !Accepted(NoValidCACertificate) !ResolvedRefs(RefNotPermitted)
- GET https://shop.test:1/ => needs a certificate
- GET https://shop.test:4/ => closed
- status Gateway edge => InsecureFrontendValidationMode(ConfigurationChanged)
- patch Gateway edge: {spec: {tls: {frontend: {perPort: []}}}}
- status Gateway edge == Accepted Programmed ResolvedRefs
- patch Gateway edge: {spec: {tls: {frontend: {default: {validation: {mode: AllowInsecureFallback}}}}}}
- status Gateway edge => InsecureFrontendValidationMode(ConfigurationChanged)
---
# A broken renewal keeps the previous certificate. This one has X.509 version 1.
- Gateway edge:
    gatewayClassName: ours
    tls: {backend: {clientCertificateRef: {name: tls}}}
    listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}]
- status Gateway edge == Accepted Programmed ResolvedRefs
- Secret tls:
    tls.key: KEY
    tls.crt: |
      -----BEGIN CERTIFICATE-----
      MIIBITCByQIUKagaeH9HOlSZfuRDZvwosy6s8GAwCgYIKoZIzj0EAwIwFDESMBAG
      A1UEAwwJc2hvcC50ZXN0MB4XDTI2MTIyOTIwNDAwOFoXDTM2MTIyNjIwNDAwOFow
      FDESMBAGA1UEAwwJc2hvcC50ZXN0MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE
      sxVGwyiMg4AUJJCC4xgd6XuNn4wXeVrvEu0eSBI+yQqP2LzMDqBxpqDxlGedyRx4
      fN1bRiAu1LGT/q/bIb8JvTAKBggqhkjOPQQDAgNHADBEAiAPEmhya5eMcnA/gi22
      OqzmmQ1VilpPtV4q+QQogcg7jwIgDJIbPLkiNlKywpxxTO4fni+rFDPaqVnkQ7fJ
      hJ2y+/0=
      -----END CERTIFICATE-----
- status Gateway edge == Accepted Programmed !ResolvedRefs(InvalidClientCertificateRef)
- status Gateway edge https == Accepted !ResolvedRefs(InvalidCertificateRef) Programmed routes=0
- object Gateway edge /status/listeners/0/conditions/1/message => has X.509 version 1, but version 3 is required
- problems => the previous certificate stays in use
- resource Certificate k8s_shop_tls /certificate == PEM
- Secret tls: {tls.crt: PEM, tls.key: KEY}
- status Gateway edge == Accepted Programmed ResolvedRefs
- problems == none
# An expired certificate does not replace a valid one.
- Secret tls:
    tls.key: KEY
    tls.crt: |
      -----BEGIN CERTIFICATE-----
      MIIBYTCCAQegAwIBAgIUOD4Y9oKpxtLxxZ43Szh+tx1V2zUwCgYIKoZIzj0EAwIw
      FDESMBAGA1UEAwwJc2hvcC50ZXN0MB4XDTI2MTIyOTIxMTczM1oXDTI2MTIyODIx
      MTczM1owFDESMBAGA1UEAwwJc2hvcC50ZXN0MFkwEwYHKoZIzj0CAQYIKoZIzj0D
      AQcDQgAEh2aA199IoJLVkAFl7asAMbQNPwnPpuk9U6uUjfjnfg3S1+yby3kqUQpq
      sOfBmwi+23b3QgeNNtNuGnZ45F7a/aM3MDUwFAYDVR0RBA0wC4IJc2hvcC50ZXN0
      MB0GA1UdDgQWBBS0Mj6L211iqOqZ2OPPy+VZXxhyrDAKBggqhkjOPQQDAgNIADBF
      AiBi8m1zQDhhRQuNhoO6H+atKkwBfARQHTbnEVvwCpyVMgIhAMdDI0W4lrhM7MVN
      g+mlMkOH/FauHH2Pxitzviur8zCu
      -----END CERTIFICATE-----
- problems => the certificate has expired; the previous certificate stays in use
- resource Certificate k8s_shop_tls /certificate == PEM
---
# An Ingress keeps it too.
- Ingress app: {ingressClassName: x, tls: [{hosts: [shop.test], secretName: tls}], rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
- resources Certificate == k8s_shop_tls_ingress_tls
- Secret tls: {tls.crt: PEM, tls.key: text}
- resource Certificate k8s_shop_tls_ingress_tls /certificate == PEM
- problems => the previous certificate stays in use
