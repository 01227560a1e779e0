# Addresses and rates.
- Ingress app: {paths: [Prefix / a], whitelist-source-range: 10.0.0.0/8, allowlist-source-range: "192.0.2.0/24, ::1", denylist-source-range: 192.0.2.7, limit-rps: 2, limit-rpm: 30}
- / => [addresses limit-rps limit-rpm] a /
- resource Policy k8s_shop_app_ingress_addresses == {addresses:{allow:[192.0.2.0/24,::1],deny:[192.0.2.7]}}
- resource Policy k8s_shop_app_ingress_limit-rps == {rateLimit:{burst:10,per:1s,requests:2}}
- resource Policy k8s_shop_app_ingress_limit-rpm == {rateLimit:{burst:150,per:1m,requests:30}}
- Ingress app: {paths: [Prefix / a], limit-rps: 0, limit-rpm: 30, limit-burst-multiplier: 2}
- / => [limit-rpm] a /
- has => burst:60,
- Ingress app: {paths: [Prefix / a], limit-rpm: 30, limit-burst-multiplier: 0}
- has => burst:150,
- Ingress app: {paths: [Prefix / a], denylist-source-range: nowhere}
- event app == Refused `denylist-source-range` is not valid (must be a network or an IP address, such as "10.0.0.0/8" or "2001:db8::1"), so the paths respond with 500
---
# Passwords. The first line of a user counts.
- Secret users: {auth: "\uFEFFada:$1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/:comment\n#eve:$1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/\nada:plain\n"}
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users, auth-realm: 'The "shop"'}
- resource Policy k8s_shop_app_ingress_basic == {access:{allow:[{consumers:[k8s_shop_users_ingress_file0]}]},authentication:{basic:{realm:The shop}}}
- resource Consumer k8s_shop_users_ingress_file0 == {passwords:[{password:{hash:$1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/,secretDigest:f7e3bb5050757c7a},username:ada}]}
- Secret users:
    bcrypt: "$2y$04$abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyzabcde\n"
    sha512: $6$salt$aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
    most: $5$rounds=1000000$salt$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB
    least: $5$rounds=1000$salt$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB
    many: $5$rounds=1000001$salt$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB
    few: $5$rounds=999$salt$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB
    short: $6$salt$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB
    salty: $1$123456789$k7gFZ895ALL90Lxtqx8Gx/
    symbol: $1$salt$k7gFZ895ALL90Lxtqx8Gx!
- / => 500
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users, auth-secret-type: auth-map}
- / => [basic] a /
- has => realm:Login
- event app == Differs "few" cannot log in; create a bcrypt hash with `htpasswd -B`; Differs "many" cannot log in; create a bcrypt hash with `htpasswd -B`; Differs "salty" cannot log in; create a bcrypt hash with `htpasswd -B`; Differs "short" cannot log in; create a bcrypt hash with `htpasswd -B`; Differs "symbol" cannot log in; create a bcrypt hash with `htpasswd -B`
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: absent}
- event app => the Secret absent does not exist
- / => 500
---
# The target of `auth-url`, and the URL for signing in.
- settings: {authHosts: [login.test]}
- Ingress app: {paths: [Prefix / a], auth-url: "http://login.auth.svc/check?a=b", auth-response-headers: "X-User, X-Role", auth-signin: "https://$host/start", auth-signin-redirect-param: back}
- resource Policy k8s_shop_app_ingress_shop.test_login == {externalAuth:{backendRef:{name:k8s_auth_login_ingress_80},http:{allowedResponseHeaders:[X-User,X-Role],pathOverride:/check?a=b},signInUrl:https://{host}/start?back={scheme}://{host}{escapedUri},style:Nginx,timeout:30s}}
- Ingress app: {paths: [Prefix / a], auth-url: "https://login.auth.svc/", auth-signin: "https://login.test/?x=1&rd=$request_uri"}
- has => discovery:{service:auth/login:443,source:k8s}
- has => protocol:https,tls:{insecureSkipVerify:true}
- has => signInUrl:https://login.test/?x=1&rd={uri},
- Ingress app: {paths: [Prefix / a], auth-url: "https://Login.Test./check"}
- has => endpoints:[{address:login.test:443}],hostHeader:Endpoint
- has => protocol:https}
- Ingress app: {paths: [Prefix / a], auth-url: "http://login.test:81/check"}
- has => address:login.test:81
- has => protocol:http1}
- Ingress app: {paths: [Prefix / a], auth-url: "http://login.auth/check"}
- event app => Differs `auth-url` works only if login.auth is a Service
- Ingress app: {paths: [Prefix / a], auth-url: "https://login.auth/check"}
- / => 500
- Ingress app: {paths: [Prefix / a], auth-url: "http://a.login.auth/check"}
- / => 500
- Ingress app: {paths: [Prefix / a], auth-url: "ftp://login.test/check"}
- / => 500
---
# On the own host, the best match must be a plain path other than the root.
- Ingress app: {paths: [Prefix /app a], auth-url: "http://shop.test/auth/check?a"}
- Ingress root: {paths: [Prefix / b, Prefix /aut c]}
- event app => shop.test/auth/check needs a path of its own
- Ingress login: {paths: [Prefix /auth d]}
- has => backendRef:{name:k8s_shop_d_ingress_80}
- Ingress exact: {paths: [Exact /auth/check e]}
- has => backendRef:{name:k8s_shop_e_ingress_80}
- Ingress exact: {paths: [Exact /auth/check e], limit-rps: 1}
- /app => 500
- Ingress exact: {paths: [Exact /auth/check e], permanent-redirect: /away}
- /app => 500
- Ingress exact: {paths: [Exact /auth/check e], rewrite-target: /other}
- /app => 500
- Ingress exact: {paths: ["Specific /auth/c.* e"], use-regex: true}
- has => backendRef:{name:k8s_shop_e_ingress_80}
---
# Annotations that are not translated.
- Ingress app: {paths: [Prefix / a], auth-realm: a, enable-global-auth: true, modsecurity-snippet: "off", satisfy: all, service-upstream: false, example.test/auth: "on", konghq.com/strip-path: true}
- event app => none
- Ingress app: {paths: [Prefix / a], proxy-next-upstream: "off", auth-cache-key: a}
- event app == Differs `auth-cache-key` is not supported, and is ignored; Differs `proxy-next-upstream` is not supported, and is ignored
- Ingress app: {paths: [Prefix / a], konghq.com/plugins: a, haproxy.org/Auth-Type: basic, k8s.apisix.apache.org/blocklist: a, nginx.org/jwt: a}
- event app == Refused `haproxy.org/Auth-Type` may guard access and is not supported (see `ingress.ignoreAnnotations`), so the paths respond with 500; Refused `k8s.apisix.apache.org/blocklist` may guard access and is not supported (see `ingress.ignoreAnnotations`), so the paths respond with 500; Refused `konghq.com/plugins` may guard access and is not supported (see `ingress.ignoreAnnotations`), so the paths respond with 500; Refused `nginx.org/jwt` may guard access and is not supported (see `ingress.ignoreAnnotations`), so the paths respond with 500
- settings: {ignoreAnnotations: [konghq.com/plugins, haproxy.org/Auth-Type, k8s.apisix.apache.org/blocklist, nginx.org/jwt]}
- / => a /
- Ingress app: {paths: [Prefix / a], configuration-snippet: 'add_header X-A "b"c;'}
- event app => has no space after a closing quote
- Ingress app: {paths: [Prefix / a], configuration-snippet: 'add_header X-A "b\n";'}
- event app => has a line break in a value
- Ingress app: {paths: [Prefix / a], configuration-snippet: 'add_header X-A {;'}
- event app => has a block
- Ingress app: {paths: [Prefix / a], configuration-snippet: add_header Set-Cookie a=1 always; add_header Set-Cookie b=2 always;}
- / => 500
---
# An empty annotation counts as absent, and a canary's setting is no guard.
- Ingress app: {paths: [Prefix / a], whitelist-source-range: " ", auth-url: "", canary-auth: a}
- / => a /
- Secret users: {auth: "ada:$5$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB"}
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users, auth-realm: Café}
- has => realm:Caf}
# Passthrough would bypass each kind of guard.
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true, auth-url: "http://login.auth.svc/"}
- event app => would bypass the guards in the other annotations
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true, auth-type: basic, auth-secret: users}
- event app => would bypass the guards in the other annotations
- Ingress app: {paths: [Prefix / a], ssl-passthrough: true, auth-tls-secret: ca}
- event app => would bypass the guards in the other annotations
- Ingress app: {paths: [Prefix /a a], ssl-passthrough: true, default: b, app-root: /a}
- has => mode:Passthrough
# A guarded path that ends with a slash covers nothing more.
- Ingress app: {paths: [Specific /a/ a], denylist-source-range: 192.0.2.1}
- resource Route k8s_shop_app_ingress_shop.test => {path:{type:PathPrefix,value:/a}}
- lacks => RegularExpression
---
# The path of `auth-url` may be a whole prefix, but not the redirect to one.
- Ingress app: {paths: [Prefix /app a], auth-url: "http://$http_host/auth"}
- Ingress login: {paths: [Prefix /auth b]}
- /app => [login] a /app
- Ingress login: {paths: [Prefix /auth/ b]}
- /app => 500
---
# Without room for expressions, guarded paths are refused, and open ones are skipped.
- room: 1
- Ingress root: {paths: [Prefix / a]}
- Ingress open: {paths: [Specific /a.* b, Specific /b.* b], use-regex: true}
- Ingress admin: {paths: [Specific /admin/.* c], denylist-source-range: 192.0.2.1}
- /b => a /b
- event open => the paths on shop.test are not served, because there is no room
- /admin/x => [addresses] c /admin/x
- room: 0
- /admin/x => 500
- /b => a /b
- Secret ca: {ca.crt: PEM}
- Ingress root: {paths: [Prefix / a], auth-tls-secret: ca}
- /b => 500
---
- room: 0
- Ingress open: {paths: [Specific /a.* b], use-regex: true}
- Ingress wildcard: {host: "", paths: [Prefix / c]}
- /other => 500
---
# The reason names an unknown directive.
- Ingress app: {paths: [Prefix / a], configuration-snippet: deny all;}
- event app => has the directive "deny", which may guard access
# An alias of an Ingress without hosts serves nothing.
- Ingress app: {server-alias: alias.test, spec: {rules: null}}
- resources Route == none
