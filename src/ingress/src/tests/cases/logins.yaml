# The hashes are from `openssl passwd`.
- Secret users: {auth: "ada:$apr1$mJHBB0d3$k7gFZ895ALL90Lxtqx8Gx/\r\nbob:$5$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB\neve:plain\n"}
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users}
- / => [basic] a /
- has => username:ada
- has => username:bob
- lacks => username:eve
- event app => Unchanged the Secret users has apr1 or MD5 hashes, which are weak
- event app => Differs "eve" cannot log in
---
# Too many rounds would occupy the threads that check passwords.
- Secret users: {auth: "ada:$5$rounds=999999999$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB"}
- Ingress app: {paths: [Prefix / a], auth-type: basic, auth-secret: users}
- / => 500
---
# Authelia's annotations.
- Ingress app:
    paths: [Prefix / a]
    auth-method: GET
    auth-url: http://authelia.default.svc.cluster.local/api/authz/auth-request
    auth-signin: https://auth.example.com?rm=$request_method
    auth-response-headers: Remote-User,Remote-Name,Remote-Groups,Remote-Email
    auth-snippet: proxy_set_header X-Forwarded-Method $request_method; proxy_set_header X-Client $remote_addr; proxy_set_header X-Role "";
- event app => none
- / => [login] a /
- has => signInUrl:https://auth.example.com/?rm={method}&rd={scheme}://{host}{escapedUri}
- has => setHeaders:{x-client:{address},x-role:}
---
# authentik's annotations.
- Ingress app:
    paths: [Prefix / a]
    auth-url: http://ak-outpost-example.authentik.svc.cluster.local:9000/outpost.goauthentik.io/auth/nginx
    auth-signin: https://shop.test/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri
    auth-response-headers: Set-Cookie,X-authentik-username,X-authentik-groups
    auth-snippet: |
      proxy_set_header X-Forwarded-Host $http_host;
- event app => none
- / => [login] a /
---
# `NAME.NAMESPACE` is a Service only if that exists.
- Service auth/login: {ports: [{port: 4180}]}
- Ingress one: {paths: [Prefix /one a], auth-url: "http://login.auth:4180/check"}
- Ingress two: {paths: [Prefix /two a], auth-url: "http://other.auth:4180/check"}
- /one => [login] a /one
- has => service:auth/login:4180
- /two => 500
---
# The URL of the own host goes straight to the backend of its path, which needs no login.
- Ingress proxy: {paths: [Prefix /oauth2 proxy]}
- Ingress app: {paths: [Prefix / a], auth-url: "https://$host/oauth2/auth", auth-signin: "https://$host/oauth2/start?rd=$escaped_request_uri"}
- / => [login] a /
- /oauth2/start => proxy /oauth2/start
# We differ on purpose: with two logins, nginx sends a browser to `auth-signin` instead of asking for the password.
- Secret users: {auth: "ada:$5$LtAKOQfmYSA65Eui$SsHA70vAp3zOIJlQaxWsD1VkUZn5kktRgLAW3v0HeVB"}
- Ingress both: {paths: [Prefix /both a], auth-type: basic, auth-secret: users, auth-url: "https://$host/oauth2/auth", auth-signin: "https://login.test/start"}
- /both => [basic login] a /both
- event both => responds with 401 to a missing password
