# For each rule: resources without advice, and the changes that cause it. Null deletes a resource.
open-login:
- Policy/a: {authentication: {oidc: {issuer: "https://accounts.google.com"}}}
  Policy/staff: {access: {allow: [{groups: [staff]}]}}
  Route/r: {policies: [a, staff]}
- Route/r: {policies: [a]}
any-consumer:
- Policy/a: {listeners: ["*"], authentication: {apiKey: {}}}
  Policy/api: {authentication: {apiKey: {}}}
  Consumer/staff: {apiKeys: [{name: a}]}
- Consumer/customer: {apiKeys: [{name: a}]}
still-accepted:
- Policy/p: {listeners: ["*"], authentication: {certificate: {}}}
  Consumer/a: {enabled: false, certificates: [{dns: a.test}]}
- Consumer/a: null
shared-endpoint:
- Policy/a: {authentication: {oidc: {claimHeaders: {X-User: sub}}}}
  Route/r: {policies: [a], rules: [{backendRefs: [{name: app}]}]}
  Service/app: {endpoints: [{address: "app:80"}]}
  Service/open: {endpoints: [{address: "app:8080"}]}
- Service/open: {endpoints: [{address: "app:80"}]}
shared-access-token:
- Policy/a: {authentication: {oidc: {forwardAccessToken: true}}}
- Policy/a: {offeredTo: [shop], authentication: {oidc: {forwardAccessToken: true}}}
auth-without-path:
- Policy/a: {externalAuth: {backendRef: {name: auth}, style: GatewayAPI}}
- Policy/a: {externalAuth: {backendRef: {name: auth}}}
no-method:
- Policy/a: {authentication: {jwt: [], apiKey: {}}}
- Policy/a: {authentication: {jwt: []}}
unknown-method:
- Policy/a: {access: {allow: [{methods: [PROPFIND]}]}}
- Policy/a: {access: {allow: [{methods: [PROPFND]}]}}
every-service:
- Discovery/a: {type: Consul, routes: {include: ["*"]}}
- Discovery/a: {type: Consul, routes: {}}
sticky-drain:
- Service/a: {endpoints: [{address: "a:1", weight: 0}]}
  Route/r: {rules: [{backendRefs: [{name: a}]}]}
- Route/r: {rules: [{sessionPersistence: {}, backendRefs: [{name: a}]}]}
nginx-host:
- Route/a: {hostnames: [a_b.test]}
- Route/a: {hostnames: [_]}
nginx-variable:
- Policy/a: {requestHeaderModifier: {set: [{name: X-Price, value: $5}]}}
- Policy/a: {requestHeaderModifier: {set: [{name: X-Real-IP, value: $remote_addr}]}}
