http:
  routers:
    web: {rule: Host(`traefik.test`), service: web, middlewares: [secure]}
    api: {rule: Host(`traefik.test`) && PathPrefix(`/api/`), service: api, middlewares: [strip]}
    admin: {rule: Host(`traefik.test`) && PathPrefix(`/admin`), service: web, middlewares: [office]}
    canary: {rule: 'Host(`traefik.test`) && Path(`/cart`) && Header(`X-Canary`, `on`)', service: api}
  middlewares:
    strip: {stripPrefix: {prefixes: [/api]}}
    office: {ipAllowList: {sourceRange: [10.0.0.0/8]}}
    secure: {headers: {contentSecurityPolicy: default-src 'self'}}
  services:
    web: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9001'}]}}
    api: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9002'}]}}
