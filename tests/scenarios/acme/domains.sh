# 200 domains of customers, of which 30 are wrong in Pebble's DNS server. A token for free hosts adds them.
pebble-challtestsrv -dns01 127.0.0.1:53 -management 127.0.0.1:8055 -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 '' -defaultIPv6 '' > dns.out 2>&1 &
dns() { curl -fsS "http://127.0.0.1:8055/$1" -d "$2"; }
address() { dns add-a "{\"host\": \"$1.\", \"addresses\": [\"$2\"]}"; }
cname() { dns set-cname "{\"host\": \"$1.\", \"target\": \"$2.\"}"; }
caa() { dns add-caa "{\"host\": \"$1.\", \"policies\": [{\"tag\": \"issue\", \"value\": \"$2\"}]}"; }
within 20 address edge.saas.test 127.0.1.1
start_ca '{"caaIdentities": ["pebble.test"]}'
start_front
start_cluster

hosts=()
for i in $(seq 200); do
    host=www.c$i.test
    case $((i <= 30 ? i % 5 : 5 + i % 3)) in
        0) ;;
        1) address "$host" 127.0.9.9 ;;
        2) address "$host" 127.0.1.1; dns add-aaaa "{\"host\": \"$host.\", \"addresses\": [\"::1\"]}" ;;
        3) cname "$host" edge.saas.test; caa "c$i.test" other.test ;;
        4) host=c$i.test ;;
        5) cname "$host" edge.saas.test ;;
        6) host=c$i.test; address "$host" 127.0.1.1; caa "$host" pebble.test ;;
        # This server follows only one alias, so Pebble needs an address at the second.
        7) cname "$host" "lb.c$i.test"; cname "lb.c$i.test" edge.saas.test; address "lb.c$i.test" 127.0.1.1 ;;
    esac
    hosts[i]=$host
done

put Service app '{endpoints: ["127.0.0.1:9001"]}'
issuer ca "$CA" "routes: {pointsTo: [edge.saas.test], resolvers: [127.0.0.1]}, maxOrdersPerHour: 1000"
RAFTGATE_TOKEN=$(raftgate access init | tail -n 1)
export RAFTGATE_TOKEN
raftgate account set domains --role editor --prefix domain- --host '*' --use Service/app
token=$(raftgate token create domains)
as_application() { RAFTGATE_TOKEN=$token raftgate "$@"; }
count() { is "$2" jq "[.items[] | select(.state == \"$1\")] | length" <(curl -fs -H "Authorization: Bearer $RAFTGATE_TOKEN" http://127.0.1.3:9081/v1/certificate-states); }

for host in "${hosts[@]}"; do
    echo "---"$'\n'"{kind: Route, name: domain-$host, spec: {hostnames: [$host], rules: [{backendRefs: [app]}]}}"
done | as_application apply -f - > /dev/null
is_midway() { test "$(issued)" -ge 50; }
within 120 is_midway
raftgate cluster transfer "$(follower)"
within 300 count Valid 170
count WaitingForDns 30
test "$(issued)" = 170
for i in $(seq 30); do ! grep -qF "${hosts[i]}" pebble.out || false; done
echo "result: $(orders) orders for 170 right and 30 wrong domains"
raftgate status --check
prints 'wait for their DNS records: 30' raftgate status
prints 'leads to 127.0.9.9, where this service does not run. Set CNAME edge.saas.test' as_application certificate status www.c1.test
prints 'found: www.c2.test AAAA ::1' as_application describe route domain-www.c2.test
prints 'set: c3.test CAA 0 issue "pebble.test"' as_application certificate status www.c3.test
prints 'c4.test has no address. Set A 127.0.1.1.' as_application certificate status c4.test
prints 'not every node serves' as_application certificate status www.c5.test --wait 1s
prints 'raftgate_acme_hosts_waiting_for_dns 30' curl -fs -H "Authorization: Bearer $RAFTGATE_TOKEN" http://127.0.1.1:9081/metrics

start=$SECONDS
for i in $(seq 30); do
    dns clear-a "{\"host\": \"${hosts[i]}.\"}"
    dns clear-aaaa "{\"host\": \"${hosts[i]}.\"}"
    address "${hosts[i]}" 127.0.1.1
    caa "c$i.test" pebble.test
done
for i in $(seq 30); do
    as_application certificate status "${hosts[i]}" --wait 60s > /dev/null
    is_served "${hosts[i]}"
done
echo "result: all 30 are served $((SECONDS - start)) s after their repair"
test $((SECONDS - start)) -le 60

# A renewal needs no check, and the operator's own mistake is a problem.
issuer ca "$CA" "routes: {pointsTo: [typo.saas.test], resolvers: [127.0.0.1]}, maxOrdersPerHour: 1000"
old=$(serial www.c1.test)
raftgate certificate renew www.c1.test
within 30 is_renewed www.c1.test "$old"
routes 1 1 'new%g.test'
within 30 prints 'typo.saas.test has no address' raftgate status

# A wait needs every node, including an ephemeral one.
EPHEMERAL=1 PROXY_PORT=80 write_node 4
start_node 4
await_nodes 4
as_application certificate status www.c1.test --wait 10s
prints 'to a voter' as_application --server 127.0.1.4:9081 certificate status www.c1.test --wait 10s
frozen=$(follower) server=127.0.1.$(leader):9081
kill -STOP "${node_pids[frozen]}"
prints "node $frozen has not confirmed it" as_application --server "$server" certificate status www.c1.test --wait 1s
kill -CONT "${node_pids[frozen]}"
