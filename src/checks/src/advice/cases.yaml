# For each rule, pairs of resources without its advice and of the changes that cause it. Null deletes a resource.
any-consumer:
- Policy/a: {listeners: ["*"], authentication: {apiKey: {}}}
  Policy/api: {authentication: {apiKey: {}}}
  Consumer/staff: {apiKeys: [{name: a, key: 0123456789abcdef0123456789abcdef-staff}]}
- Consumer/customer: {apiKeys: [{name: a, key: 0123456789abcdef0123456789abcdef-customer}]}
still-accepted:
- Policy/p: {listeners: ["*"], authentication: {certificate: {}}}
  Consumer/a: {enabled: false, certificates: [{dns: a.test}]}
- Consumer/a: null
shared-access-token:
- Policy/a: {authentication: &forwarding {oidc: {issuer: "https://id.test", clientId: c, renewal: {}, forwardAccessToken: true}}}
- Policy/a: {offeredTo: [shop], authentication: *forwarding}
no-method:
- Policy/a: {authentication: {jwt: [], apiKey: {}}}
- Policy/a: {authentication: {jwt: []}}
template-stops-cache:
- Policy/a: {cache: {unkeyedHeaders: [X-Real-IP]}}
  Route/r: {policies: [a], rules: [{backendRefs: [{name: app}], filters: &address [{type: RequestHeaderModifier,
    requestHeaderModifier: {set: [{name: X-Real-IP, template: "{address}"}]}}]}]}
- Policy/a: {cache: {}}
- Policy/a: {listeners: ["*"], cache: {}}
  Route/r: {rules: &app [{backendRefs: [{name: app}]}]}
- Route/r: {rules: [{backendRefs: [{name: app}], filters: *address}]}
unknown-method:
- Policy/a: {access: {allow: [{methods: [PROPFIND]}]}}
- Policy/a: {access: {allow: [{methods: [PROPFND]}]}}
sticky-drain:
- Service/a: {endpoints: [{address: "a:1", weight: 0}]}
  Route/r: {rules: [{backendRefs: [{name: a}]}]}
- Route/r: {rules: [{sessionPersistence: {}, backendRefs: [{name: a}]}]}
nginx-host:
- Route/a: {hostnames: [a_b.test], rules: *app}
- Route/a: {hostnames: [_], rules: *app}
nginx-variable:
- Policy/a: {requestHeaderModifier: {set: [{name: X-Price, value: $5}]}}
- Policy/a: {requestHeaderModifier: {set: [{name: X-Real-IP, value: $remote_addr}]}}
unused-guard:
- Policy/a: {access: &staff {allow: [{groups: [staff]}]}}
  Route/r: {policies: [a], rules: *app}
- Route/r: null
- Policy/a: {access: *staff, offeredTo: [shop]}
- Policy/a: {access: *staff}
unserved-hosts:
- Policy/a: {listeners: ["*"], addresses: &office {allow: [10.0.0.0/8]}, appliesTo: {hostnames: [a.test]}}
  Route/r: {hostnames: [a.test], rules: *app}
- Route/r: {hostnames: [b.test], rules: *app}
place-closes-stream:
- Policy/a: &admin {listeners: ["*"], addresses: *office, appliesTo: {paths: [/admin]}}
- TCPRoute/db: {listeners: [db], rules: *app}
- Policy/a: {listeners: [web], addresses: *office, appliesTo: {paths: [/admin]}}
  TCPRoute/db: {listeners: [db], rules: *app}
- Policy/a: *admin
udp-open-to-all:
- Policy/office: {addresses: *office}
  UDPRoute/a: {listeners: [dns], policies: [office], rules: *app}
- UDPRoute/a: {listeners: [dns], rules: *app}
fallback-lacks-identity:
- Policy/auth: {externalAuth: {backendRef: {name: auth}, http: {pathOverride: /check, allowedResponseHeaders: [X-User]}}}
  Service/a: {policies: [auth], fallback: {service: b}}
  Service/b: {policies: [auth]}
- Service/b: {}
exception-admits-nothing:
- Policy/a: &health {listeners: ["*"], addresses: *office, appliesTo: {exceptPaths: [/api/health]}}
  Service/app: {}
  Route/r: {rules: *app}
- Route/r: &stripping
    rules: [{matches: [{path: /api}], backendRefs: [app], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]}]
- Policy/a: {listeners: ["*"], addresses: *office, appliesTo: {exceptPaths: [/api/health, /health]}}
  Service/app: {}
  Route/r: *stripping
- Policy/a: *health
