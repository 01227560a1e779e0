# Each case is a list of writes to an empty cluster. `opens` has the codes of a write's openings. Every write is
# stored, as after an upgrade or an undo, and repeating it must open nothing.
an expression takes requests from a guarded prefix:
- &site
  Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Policy/staff: &keys {authentication: {apiKey: {}}}
  Route/admin: {policies: [staff], rules: [{matches: [{path: {value: /admin}}], backendRefs: &app [{name: app}]}]}
- opens: [guard-hole]
  Route/images: {rules: [{matches: &png [{path: {type: RegularExpression, value: '.*\.png'}}], backendRefs: *app}]}
- Route/images: {rules: [{name: renamed, matches: *png, backendRefs: *app}]}
- opens: [guard-hole]
  Route/images: {rules: [{matches: [{path: {type: RegularExpression, value: '.*\.(png|php)'}}], backendRefs: *app}]}
a rule states that it bypasses the guard:
- *site
- Route/images: {rules: [{matches: *png, backendRefs: *app, bypasses: [staff]}]}
- opens: [guard-hole]
  Route/images: {rules: [{matches: *png, backendRefs: *app, bypasses: [other]}]}
a guard arrives next to an open expression:
- Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Route/images: {rules: [{matches: *png, backendRefs: *app}]}
- opens: [guard-hole]
  Policy/staff: *keys
  Route/admin: {policies: [staff], rules: [{matches: [{path: {value: /admin}}], backendRefs: *app}]}
a service moves to the guarded backend:
- *site
- Service/cdn: {endpoints: [{address: "10.0.0.2:80"}]}
  Route/images: {rules: [{matches: *png, backendRefs: [{name: cdn}]}]}
- opens: [guard-hole]
  Service/cdn: {endpoints: [{address: "10.0.0.1:80"}]}
another host leads to a covered path:
- Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Policy/staff: {listeners: ["*"], appliesTo: {hostnames: [a.test], paths: [/admin]}, authentication: {apiKey: {}}}
  Route/a: {hostnames: [a.test], rules: [{backendRefs: *app}]}
- Route/b: {hostnames: [b.test], rules: [{backendRefs: *app, bypasses: [staff]}]}
- opens: [guard-other-host]
  Route/b: {hostnames: [b.test], rules: [{backendRefs: *app}]}
a guarded rule tests the body:
- Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Service/other: {endpoints: [{address: "10.0.0.2:80"}]}
  Policy/staff: *keys
  Route/force: {policies: [staff], rules: [{matches: [{body: [{field: force, value: "true"}]}], backendRefs: *app}]}
- Route/rest: {rules: [{backendRefs: [{name: other}]}]}
- Route/rest: {rules: [{matches: [{body: [{field: force, value: "false"}]}], backendRefs: *app}]}
- Route/rest: {rules: [{backendRefs: *app, bypasses: [staff]}]}
- opens: [guard-hole]
  Route/rest: {rules: [{backendRefs: *app}]}
- Route/rest: null
- opens: [guard-hole]
  Route/rest: {rules: [{matches: [{body: [{field: force, type: RegularExpression, value: "[a-s].*|y.*"}]}], backendRefs: *app}]}
an open rule precedes a guarded body rule:
- Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Policy/staff: *keys
  Route/force:
    policies: [staff]
    rules: [{matches: [{path: {value: /mcp}, body: [{field: force, value: "true"}]}], backendRefs: *app}]
- Route/a: {rules: [{matches: [{path: {value: /mcp}, method: GET}], backendRefs: *app}]}
- opens: [guard-hole]
  Route/a: {rules: [{matches: [{path: {value: /mcp}, method: POST}], backendRefs: *app}]}
- Route/a: null
- opens: [guard-hole]
  Route/a: {rules: [{matches: [{path: {type: Exact, value: /mcp}}], backendRefs: *app}]}
- Route/a: null
- opens: [guard-hole]
  Route/a: {rules: [{matches: [{path: {value: /mcp/v1}}], backendRefs: *app}]}
one route has both body rules:
- opens: [guard-hole]
  Service/app: {endpoints: [{address: "10.0.0.1:80"}]}
  Policy/staff: *keys
  Route/tools:
    rules:
    - matches: [{path: {value: /mcp}, body: [{field: /params/name, value: delete}]}]
      filters: [{type: Policy, policy: {name: staff}}]
      backendRefs: *app
    - {matches: [{path: {value: /mcp}}], backendRefs: *app}
a guarded path looks like a pattern:
- Policy/staff: *keys
  Policy/zip: {compression: {}}
  Route/star: {policies: [zip], rules: &star [{matches: [{path: {value: /admin/*}}], backendRefs: *app}]}
- opens: [guard-on-literal]
  Route/star: {policies: [staff], rules: *star}
- opens: [guard-on-literal, guard-on-literal, guard-on-literal, guard-on-literal]
  Route/star:
    policies: [staff]
    rules:
    - matches:
      - path: {type: Exact, value: /admin/**}
      - path: {value: "/users/{id}"}
      - path: {type: RegularExpression, value: /admin/*}
      - path: {type: RegularExpression, value: ^/admin}
      - path: {type: RegularExpression, value: '/admin/\*$'}
      - path: {type: PathTemplate, value: "/users/{id}"}
      - path: {value: "/items:batch"}
      backendRefs: *app
- opens: [guard-on-literal]
  Route/star: {policies: [staff], rules: [{matches: [{path: {type: RegularExpression, value: admin}}], backendRefs: *app}]}
- Route/star: {policies: [zip], rules: *star}
- opens: [guard-on-literal]
  Policy/zip: *keys
no network is listed:
- Policy/a: {addresses: {allow: [0.0.0.0/0, "::/0"]}}
- Policy/a: {addresses: {}, enabled: false}
- Policy/a: {addresses: {deny: []}, intended: [any-address]}
- opens: [any-address]
  Policy/a: {addresses: {}, intended: [any-audience]}
- Policy/a: {addresses: {}, listeners: ["*"]}
the authorization service gets the client's path:
- Policy/a: {externalAuth: {backendRef: {name: auth}, style: GatewayAPI}}
  Policy/b: {externalAuth: {backendRef: {name: auth}, http: {pathOverride: /check}}}
  Policy/c: {externalAuth: {backendRef: {name: auth}, http: {path: /check}}}
  Policy/d: {externalAuth: {backendRef: {name: auth}}, intended: [auth-without-path]}
- opens: [auth-without-path, auth-without-path]
  Policy/a: {externalAuth: {backendRef: {name: auth}}}
  Policy/b: {externalAuth: {backendRef: {name: auth}, style: Nginx}}
- opens: [auth-without-path]
  Policy/c: {externalAuth: {backendRef: {name: auth}, http: {path: /check/..}}}
tokens have no audience:
- Policy/a: {authentication: {jwt: [&own {issuer: "https://a.test", audiences: [shop]}], consumerJwt: {}}}
- opens: [any-audience]
  Policy/a: {authentication: {jwt: [*own, &any {issuer: "https://b.test"}]}}
- Policy/a: {authentication: {jwt: [*any, *own]}}
- opens: [any-audience]
  Policy/a: {authentication: {jwt: [*any, {issuer: "https://c.test", audiences: [account]}]}}
- Policy/b: {authentication: {jwt: [*any]}, intended: [any-audience]}
- opens: [any-audience]
  Policy/c: {authentication: {introspection: {url: "https://a.test/i", clientId: c, clientSecret: secret}}}
a login names no users:
- Policy/a: &google {authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c}}}
  Policy/staff: {access: &staff {allow: [{groups: [staff]}]}}
  Route/r: {policies: [a, staff], rules: &all [{backendRefs: *app}]}
- opens: [open-login]
  Route/r: {policies: [a], rules: *all}
- Policy/a: {authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c, emailDomains: [a.test]}}}
- Policy/a: {authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c}}, intended: [open-login]}
- Policy/a: {authentication: {oidc: {issuer: "https://login.a.test", clientId: c}}}
- opens: [open-login]
  Policy/a: {authentication: {jwt: [{issuer: "https://token.actions.githubusercontent.com", audiences: [shop]}]}}
- Policy/a: {authentication: {oidc: {issuer: "https://login.a.test", clientId: c}}}
- opens: [open-login]
  Policy/a: {authentication: {oidc: {issuer: "https://gitlab.com/", clientId: c}}, access: {allow: [{methods: [GET]}]}}
- Policy/a: &limited
    authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c}}
    access: {allow: [&ada {claims: {email: [ada@a.test]}}]}
- opens: [open-login]
  Policy/a: {authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c}}, access: {allow: [*ada, {methods: [GET]}]}}
- Policy/a: *limited
- opens: [open-login]
  Policy/a:
    authentication: {oidc: {issuer: "https://accounts.google.com", clientId: c, emailDomains: [gmail.com]}}
    access: {allow: [{claims: {email_verified: ["true"]}}]}
a script on another listener checks no login:
- Policy/a: *google
  Policy/script: {listeners: [public], script: &script {source: "function envoy_on_request(request) end"}}
  Route/r: {listeners: [public], policies: [a], rules: *all}
- opens: [open-login]
  Policy/script: {listeners: [internal], script: *script}
a check covers less than the login:
- &placed
  Policy/a: *google
  Policy/staff: {listeners: ["*"], access: *staff, appliesTo: {hostnames: [a.test], paths: [/admin]}}
  Route/r: {hostnames: [a.test], policies: [a], rules: [{matches: [{path: {value: /admin}}], backendRefs: *app}]}
- opens: [open-login]
  Policy/staff: {listeners: ["*"], access: *staff, appliesTo: {hostnames: [b.test]}}
- *placed
- opens: [open-login]
  Policy/staff: {listeners: ["*"], access: *staff, appliesTo: {paths: [/admin/users]}}
- *placed
- opens: [open-login]
  Policy/staff: {listeners: ["*"], access: *staff, appliesTo: {exceptPaths: [/admin/help]}}
a registry selects no services:
- Discovery/a: {type: Consul, addresses: &consul ["http://127.0.0.1:8500"], routes: {include: ["*"]}}
- Discovery/a: {type: Consul, addresses: *consul, routes: {tags: [public]}}
- opens: [every-service]
  Discovery/a: {type: Consul, addresses: *consul, routes: {exclude: [consul]}}
two consumers have one key:
- Consumer/ada: &key {apiKeys: [{name: one, key: 0123456789abcdef0123456789abcdef}]}
- Consumer/ada: {apiKeys: []}
  Consumer/bob: *key
- Consumer/bob: null
  Consumer/eve: *key
- Consumer/ada: {intended: [shared-credential], apiKeys: [{name: one, key: 0123456789abcdef0123456789abcdef}]}
- opens: [shared-credential]
  Consumer/bob: *key
- Consumer/bob: {groups: [staff]}
- opens: [shared-credential]
  Consumer/one: &subject {subjects: [{issuer: "https://a.test", subject: "7"}]}
  Consumer/two: *subject
a script assigns a global:
- Policy/a: {script: {source: "local seen LIMIT = 3 function envoy_on_request(h) local user = 1 seen = user end"}}
- opens: [undeclared-global]
  Policy/a: {script: {source: "function envoy_on_request(h) user = h:headers():get('x') end"}}
- Policy/a: {script: {source: "\nfunction envoy_on_request(h) user = 1 end"}}
- opens: [undeclared-global]
  Policy/a: {script: {source: "function envoy_on_request(h) user = 1 local function f() count += 1 end end count = 0"}}
a service leads to a node:
- Service/a: {endpoints: [{address: "127.0.0.2:7080"}, {address: "10.0.0.1:7081"}, {address: "localhost:7082"}]}
- opens: [own-port, own-port, own-port, own-port, own-port, own-port]
  Service/a: {endpoints: [{address: "127.0.0.1:7080"}]}
  Service/b: {endpoints: [{address: "localhost:7080"}]}
  Service/c: {endpoints: [{address: "0.0.0.0:7080"}]}
  Service/d: {endpoints: [{address: "[::ffff:127.0.0.1]:7080"}]}
  Service/e: {endpoints: [{address: "two.test:7081"}]}
  Service/f: {endpoints: [{address: "127.0.0.9:7081"}]}
- opens: [own-port]
  Route/r: {rules: [{backendRefs: [{name: a}]}]}
- Service/b: {endpoints: [{address: "localhost:7080"}], intended: [own-port]}
  Route/r: {rules: [{backendRefs: [{name: b}]}]}
a generated resource gets advice that its source can follow:
- *site
- opens: [generated-hole]
  Route/images: {managedBy: &route {discovery: k8s, kind: HTTPRoute, namespace: shop, name: a}, rules: [{matches: *png, backendRefs: *app}]}
- opens: [generated-literal]
  Route/images: {managedBy: *route, policies: [staff], rules: [{matches: [{path: {value: /files/*}}], backendRefs: *app}]}
- opens: [generated-own-port]
  Service/own: {managedBy: {discovery: k8s, kind: Service, namespace: shop, name: a}, endpoints: [{address: "127.0.0.1:7080"}]}
a generated route takes another host to a covered path:
- Service/app: {endpoints: [{address: "10.0.0.1:80"}], policies: [staff]}
  Policy/staff: {authentication: {apiKey: {}}, appliesTo: {hostnames: [shop.test]}}
  Route/shop: {hostnames: [shop.test], rules: [{backendRefs: *app}]}
- opens: [generated-other-host]
  Route/other: {managedBy: *route, hostnames: [other.test], rules: [{backendRefs: *app}]}
the credentials of a namespace count only there:
- Consumer/a: {managedBy: &shop {discovery: k8s, kind: Consumer, namespace: shop, name: a}, certificates: &names [{dns: a.test}]}
  Consumer/b: {managedBy: {discovery: k8s, kind: Consumer, namespace: bank, name: a}, certificates: *names}
  Consumer/c: {certificates: *names}
