# Each protocol has its resource and its kinds of routes.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: http, port: 80, protocol: HTTP, hostname: "*.shop.test"}
    - {name: https, port: 443, protocol: HTTPS, hostname: shop.test, tls: {certificateRefs: [{name: tls}]}}
    - {name: pass, port: 443, protocol: TLS, hostname: pass.test, tls: {mode: Passthrough}}
    - {name: end, port: 8443, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: tls}]}}
    - {name: tcp, port: 5432, protocol: TCP}
    - {name: sctp, port: 53, protocol: SCTP}
- status Gateway edge == Accepted(ListenersNotValid) Programmed ResolvedRefs
- object Gateway edge /status/conditions/0/message => listener sctp
- status Gateway edge sctp == !Accepted(UnsupportedProtocol) ResolvedRefs !Programmed(Invalid) routes=0
- resources Listener == k8s_shop_edge_end k8s_shop_edge_http k8s_shop_edge_https k8s_shop_edge_pass k8s_shop_edge_tcp
- resource Listener k8s_shop_edge_http == {bindPort:80,hideNames:true,hostname:*.shop.test,port:80,protocol:HTTP,routes:Named}
- resource Listener k8s_shop_edge_https == {bindPort:443,hideNames:true,hostname:shop.test,port:443,protocol:HTTPS,routes:Named,tls:{certificateRefs:[{name:k8s_shop_tls}]}}
- resource Listener k8s_shop_edge_pass == {bindPort:443,hostname:pass.test,port:443,protocol:TLS,routes:Named,tls:{mode:Passthrough}}
- resource Listener k8s_shop_edge_end == {bindPort:8443,port:8443,protocol:TLS,routes:Named,tls:{certificateRefs:[{name:k8s_shop_tls}]}}
- resource Listener k8s_shop_edge_tcp == {bindPort:5432,port:5432,protocol:TCP,routes:Named}
- object Gateway edge /status/listeners/0/supportedKinds == [{group:gateway.networking.k8s.io,kind:HTTPRoute},{group:gateway.networking.k8s.io,kind:GRPCRoute}]
- object Gateway edge /status/listeners/1/supportedKinds == [{group:gateway.networking.k8s.io,kind:HTTPRoute},{group:gateway.networking.k8s.io,kind:GRPCRoute}]
- object Gateway edge /status/listeners/2/supportedKinds == [{group:gateway.networking.k8s.io,kind:TLSRoute}]
- object Gateway edge /status/listeners/4/supportedKinds == [{group:gateway.networking.k8s.io,kind:TCPRoute}]
- object Gateway edge /status/listeners/5/supportedKinds == []
- Gateway edge: {gatewayClassName: ours, listeners: [{name: sctp, port: 53, protocol: SCTP}]}
- status Gateway edge == !Accepted(ListenersNotValid) !Programmed(Invalid) ResolvedRefs
---
# Within one Gateway, no listener wins a conflict.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: a, port: 80, protocol: HTTP, hostname: a.test}
    - {name: twin, port: 80, protocol: HTTP, hostname: a.test}
    - {name: b, port: 80, protocol: HTTP, hostname: b.test}
    - {name: elsewhere, port: 81, protocol: HTTP, hostname: a.test}
    - {name: any, port: 81, protocol: HTTP}
    - {name: http, port: 82, protocol: HTTP, hostname: a.test}
    - {name: tls, port: 82, protocol: TLS, hostname: b.test, tls: {mode: Passthrough}}
    - {name: tcp1, port: 83, protocol: TCP}
    - {name: tcp2, port: 83, protocol: TCP}
    - {name: sctp, port: 81, protocol: SCTP}
- status Gateway edge a == !Accepted(HostnameConflict) ResolvedRefs !Programmed(HostnameConflict) Conflicted(HostnameConflict) routes=0
- status Gateway edge twin => Conflicted(HostnameConflict)
- status Gateway edge http == !Accepted(ProtocolConflict) ResolvedRefs !Programmed(ProtocolConflict) Conflicted(ProtocolConflict) routes=0
- status Gateway edge tls => Conflicted(ProtocolConflict)
- status Gateway edge tcp2 => Conflicted(ProtocolConflict)
- resources Listener == k8s_shop_edge_any k8s_shop_edge_b k8s_shop_edge_elsewhere
---
# Between Gateways, the older wins, and hostnames must not even overlap.
- Gateway old: {gatewayClassName: ours, listeners: [{name: a, port: 80, protocol: HTTP, hostname: "*.shop.test"}, {name: b, port: 443, protocol: HTTPS, hostname: shop.test}]}
- Gateway new:
    gatewayClassName: ours
    listeners:
    - {name: inside, port: 80, protocol: HTTP, hostname: a.shop.test}
    - {name: any, port: 80, protocol: HTTP}
    - {name: apart, port: 80, protocol: HTTP, hostname: other.test}
    - {name: tcp, port: 80, protocol: TCP}
    - {name: reserved, port: 443, protocol: TLS, hostname: shop.test, tls: {mode: Passthrough}}
- status Gateway old a == Accepted ResolvedRefs Programmed routes=0
- status Gateway new inside => Conflicted(HostnameConflict)
- status Gateway new any => Conflicted(HostnameConflict)
- status Gateway new reserved => Conflicted(HostnameConflict)
- status Gateway new tcp => Conflicted(ProtocolConflict)
- resources Listener == k8s_shop_new_apart k8s_shop_old_a
- delete Gateway old
- status Gateway new reserved == Accepted ResolvedRefs Programmed routes=0
---
# A listener that is not served keeps its host only from a broader listener on its port.
- Gateway edge:
    gatewayClassName: ours
    listeners:
    - {name: wide, port: 80, protocol: HTTP, hostname: "*.shop.test"}
    - {name: inside, port: 80, protocol: HTTP, hostname: a.shop.test, later: 1}
    - {name: outside, port: 80, protocol: HTTP, hostname: other.test, later: 1}
    - {name: alone, port: 81, protocol: HTTP, hostname: b.shop.test, later: 1}
    - {name: any, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}
    - {name: bare, port: 443, protocol: HTTPS, hostname: a.shop.test}
- resources Listener == k8s_shop_edge_any k8s_shop_edge_bare_closed k8s_shop_edge_inside_closed k8s_shop_edge_wide
- resource Listener k8s_shop_edge_inside_closed == {bindPort:80,hideNames:true,hostname:a.shop.test,port:80,protocol:HTTP,routes:Named}
- resource Listener k8s_shop_edge_bare_closed == {bindPort:443,hostname:a.shop.test,port:443,protocol:TLS,routes:Named,tls:{mode:Passthrough}}
- resource: {kind: Listener, name: k8s_shop_taken_http, spec: {port: 90}}
- Gateway taken: {gatewayClassName: ours, listeners: [{name: http, port: 91, protocol: HTTP}]}
- status Gateway taken http == !Accepted(Conflicted) ResolvedRefs !Programmed(Invalid) routes=0
---
# ListenerSets need the Gateway's permission, and rank after its own listeners.
- Gateway edge: {gatewayClassName: ours, listeners: &own [{name: http, port: 80, protocol: HTTP, hostname: "*.test"}]}
- ListenerSet more: {parentRef: {name: edge}, listeners: [{name: http, port: 80, protocol: HTTP, hostname: more.test}]}
- ListenerSet team/far: {parentRef: {name: edge, namespace: shop}, listeners: [{name: http, port: 81, protocol: HTTP}]}
- ListenerSet stray: {parentRef: {name: edge, kind: Service}, listeners: [{name: http, port: 82, protocol: HTTP}]}
- HTTPRoute app: {parentRefs: [{kind: ListenerSet, name: more}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- status ListenerSet more == !Accepted(NotAllowed) !Programmed(NotAllowed)
- status HTTPRoute app == more[!Accepted(NoMatchingParent) ResolvedRefs]
- object Gateway edge /status/attachedListenerSets == 0
- patch Gateway edge: {spec: {allowedListeners: {namespaces: {from: Same}}}}
- status ListenerSet more == Accepted Programmed
- status ListenerSet team/far == !Accepted(NotAllowed) !Programmed(NotAllowed)
- status ListenerSet stray == none
- status ListenerSet more http == Accepted ResolvedRefs Programmed routes=1
- status Gateway edge http == Accepted ResolvedRefs Programmed routes=0
- resources Listener == k8s_shop_edge_http k8s_shop_more_http_set
- GET http://more.test/ => to web
- GET http://other.test/ => 404
- patch Gateway edge: {spec: {allowedListeners: {namespaces: {from: All}}}}
- ListenerSet late: {parentRef: {name: edge}, listeners: *own}
- status ListenerSet late == !Accepted(ListenersNotValid) !Programmed(ListenersNotValid)
- status ListenerSet late http => Conflicted(HostnameConflict)
- status Gateway edge == Accepted Programmed ResolvedRefs
- object Gateway edge /status/attachedListenerSets == 2
- proxies: {failures: {k8s_team_far_http_set: in use}}
- status ListenerSet team/far == Accepted !Programmed(Pending)
- patch ListenerSet team/far: {spec: {later: 1}}
- status ListenerSet team/far == !Accepted(Invalid) !Programmed(Invalid)
- object ListenerSet team/far /status/conditions/0/observedGeneration == 2
- problems => ListenerSet team/far is not fully served
# A set's listener keeps its host too, and a valid set is enough for its Gateway.
- ListenerSet more: {parentRef: {name: edge}, listeners: [{name: http, port: 80, protocol: HTTP, hostname: more.test, later: 1}]}
- resources Listener == k8s_shop_edge_http k8s_shop_more_http_set_closed
- patch Gateway edge: {spec: {listeners: [{name: sctp, port: 53, protocol: SCTP}]}}
- status Gateway edge == Accepted(ListenersNotValid) Programmed ResolvedRefs
- patch Gateway edge: {spec: {later: 1}}
- status ListenerSet late == !Accepted(ParentNotAccepted) !Programmed(ParentNotAccepted)
- resources Listener == none
---
# UDP shares its port's number with TCP, and a UDPRoute uses the Service's UDP port.
- Gateway edge: {gatewayClassName: ours, listeners: [{name: tcp, port: 53, protocol: TCP}, {name: udp, port: 53, protocol: UDP}]}
- Service dns: {ports: [{name: tcp, port: 53}, {name: udp, port: 53, protocol: UDP}]}
- UDPRoute dns: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: dns, port: 53}]}]}
- status Gateway edge tcp == Accepted ResolvedRefs Programmed routes=0
- status Gateway edge udp == Accepted ResolvedRefs Programmed routes=1
- resource Listener k8s_shop_edge_udp == {bindPort:53,port:53,protocol:UDP,routes:Named}
- resource UDPRoute k8s_shop_dns /listeners == [k8s_shop_edge_udp]
- resource Service k8s_shop_dns_53_udp /protocol == udp
- resource Service k8s_shop_dns_53_udp /discovery/service == shop/dns:53:udp
- UDPRoute dns: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
- object UDPRoute dns /status => has no UDP port 80
- Gateway edge: {gatewayClassName: ours, listeners: [{name: one, port: 53, protocol: UDP}, {name: two, port: 53, protocol: UDP}]}
- status Gateway edge one => ProtocolConflict
