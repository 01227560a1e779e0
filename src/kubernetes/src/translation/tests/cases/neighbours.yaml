# A served route stays accepted while a proxy lags, with the generation that all serve.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- proxies: {obstacle: late}
- patch HTTPRoute app: {spec: {rules: [{backendRefs: [{name: web, port: 80, weight: 5}]}]}}
- wait 5
- status HTTPRoute app => edge[Accepted ResolvedRefs raftgate.internal/Lagging
- object HTTPRoute app /status/parents/0/conditions/0/observedGeneration == 1
- proxies: {}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- object HTTPRoute app /status/parents/0/conditions/0/observedGeneration == 2
---
# A Gateway's guard names the challenge and the connections that it blocks.
- settings: {policies: {}}
- Gateway edge: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}, {name: tcp, port: 99, protocol: TCP}]}
- HTTPRoute app: {parentRefs: [{name: edge}], rules: [{backendRefs: &web [{name: web, port: 80}]}]}
- RequestPolicy key: {targetRefs: [{kind: Gateway, name: edge}], authentication: {apiKey: {}}}
- object RequestPolicy key /status/observedGeneration == 1
- HTTPRoute solver:
    parentRefs: [{name: edge}]
    hostnames: [shop.test]
    rules: [{matches: [{path: {type: Exact, value: /.well-known/acme-challenge/t}}], backendRefs: [{name: admin, port: 80}]}]
- object RequestPolicy key /status/conditions/0/reason == RouteBlocked
- object RequestPolicy key /status/conditions/0/message => http://shop.test/.well-known/acme-challenge/t
- status HTTPRoute solver => raftgate.internal/Blocked
- patch RequestPolicy key: {spec: {appliesTo: {exceptPaths: [/.well-known/acme-challenge]}}}
- object RequestPolicy key /status/conditions/0/reason == Ready
- GET http://shop.test/.well-known/acme-challenge/t => to admin
- TCPRoute raw: {parentRefs: [{name: edge}], rules: [{backendRefs: *web}]}
- object RequestPolicy key /status/conditions/0/message => closes every connection, because `authentication`
- delete TCPRoute raw
- object RequestPolicy key /status/conditions/0/reason == Ready
# Its routes show when it breaks.
- patch RequestPolicy key: {spec: {authentication: {apiKey: null, jwt: []}}}
- object RequestPolicy key /status/conditions/0/message => has no method
- object RequestPolicy key /status/conditions/1/type == Stalled
- status HTTPRoute app => !ResolvedRefs(InvalidPolicy)
- patch RequestPolicy key: {spec: {authentication: {apiKey: {header: key}}}}
- status HTTPRoute app == edge[Accepted ResolvedRefs]
- proxies: {obstacle: late}
- patch RequestPolicy key: {spec: {enabled: false}}
- wait 5
- object RequestPolicy key /status/conditions/0/status == Unknown
- proxies: {}
- object RequestPolicy key /status/conditions/0 => reason:Disabled,status:True
- patch Gateway edge: {metadata: {annotations: {raftgate.internal/policies: absent}}}
- object HTTPRoute app /status => RequestPolicy shop/absent of Gateway shop/edge is missing
---
# A key that leaves its Secret takes no other key with it.
- settings: {policies: {}}
- LabelledSecret keys: {old: Zr8sLq2vXw9pKd4nTy7b, new: Yr8sLq2vXw9pKd4nTy7c}
- Consumer acme: {apiKeys: [{name: old, key: {secretKeyRef: {name: keys, key: old}}}, {name: new, key: {secretKeyRef: {name: keys, key: new}}}]}
- resource Consumer k8s_shop_acme => name:old
- LabelledSecret keys: {new: Yr8sLq2vXw9pKd4nTy7c}
- resource Consumer k8s_shop_acme => name:new
- resource Consumer k8s_shop_acme => no name:old
- object Consumer acme /status/conditions/0/reason == SecretNotFound
- object Consumer acme /status/conditions/0/message => in `apiKeys` is refused
