# Cloudflare, aliases, a wildcard CNAME, RSA keys and the outbound proxy.
start_dns; start_ca; start_front
python3 "$SUPPORT/cloudflare.py" "$KEY" 2> cloudflare.log &
printf 'Port 3128\nListen 127.0.0.1\nBasicAuth gate secret\nLogLevel Connect\n' > tinyproxy.conf
tinyproxy -d -c tinyproxy.conf > proxy.out &
printf '\xef\xbb\xbfcf-token\r\n' > token
API=http://127.0.0.1:9002/client/v4
TOP_KEYS="acme = {proxy = 'http://gate:secret@127.0.0.1:3128', cloudflare.main = {file = 'token', url = '$API'}}" start_cluster
dns="resolvers: [127.0.0.1]"

# Both values of a name are written to the closest active zone, and are removed afterwards.
issuer stored "$CA" "keyType: RSA-2048, dns: {cloudflare: {token: wrong, url: '$API'}, $dns}"
certificate shop stored "shop.example.test, '*.shop.example.test', www.shop.example.test"
within 30 prints 'Authentication error; the token needs' state shop message
issuer stored "$CA" "keyType: RSA-2048, dns: {cloudflare: {token: cf-token, url: '$API'}, $dns}"
within 30 is_served www.shop.example.test
prints 'omits www.shop.example.test' state shop note
prints 'Peer signature type: RSA' openssl s_client -connect 127.0.1.2:443 -servername shop.example.test < /dev/null
has_no_record() { test -z "$(dig +short @127.0.0.1 _acme-challenge.shop.example.test TXT)"; }
within 10 has_no_record
grep -q 'CONNECT 127.0.0.1:14000' proxy.out
raftgate get issuer stored -o json > stored.json
if grep cf-token stored.json; then false; fi

# A limit of the provider pauses its issuer.
issuer named "$CA" "dns: {cloudflare: {credentials: main}, $dns}"
echo 3 > throttle
certificate first named first.example.test
within 30 prints 429 state first message
rm throttle
certificate second named second.example.test
prints 'waits for the end of a limit: Cloudflare' state second message
raftgate certificate renew first
within 30 is_served first.example.test
within 30 is_served second.example.test
certificate elsewhere named elsewhere.test
within 30 prints 'no active zone contains _acme-challenge.elsewhere.test' state elsewhere message

# An alias is followed, unless a wildcard has produced it or the issuer says otherwise.
updates="rfc2136: {server: 127.0.0.1, keyName: gate, keySecret: '$KEY'}, $dns"
issuer updates "$CA" "dns: {$updates}"
certificate cloud updates "cloud.test, '*.cloud.test'"
within 30 is_served a.cloud.test
if grep "adding an RR at 'lb.delegated'" named.out; then false; fi
certificate alias updates alias.test
within 30 is_served alias.test
grep -q "adding an RR at 'alias.delegated' TXT" named.out
issuer updates "$CA" "dns: {$updates, followAliases: false}"
# This needs another host: Pebble reuses one in 100 authorizations, even with PEBBLE_AUTHZREUSE=0.
certificate unfollowed updates unfollowed.test
within 30 grep "_acme-challenge.unfollowed\|attempt to add non-CNAME" named.out
if grep "adding an RR at 'unfollowed.delegated'" named.out; then false; fi
