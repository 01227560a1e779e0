# A host stays renewed next to certificates that do not work, and the fallback steps in for a CA that fails.
LIFETIME=60 BAD_NONCES=0 start_all
dns="dns: {rfc2136: {server: 127.0.0.1, keyName: gate, keySecret: '$KEY'}, resolvers: [127.0.0.1]}"
issuer spare "$CA"
issuer ca "$FRONT" "routes: {}, fallback: spare"
routes 1 2 'shop.n%g.test'
within 30 has Valid 2
certificate wild ca "'*.n1.test'"
faketime -f -2d openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=old -addext 'subjectAltName=DNS:*.n2.test' \
    -keyout old-key.pem -out old.pem
raftgate certificate set old --cert old.pem --key old-key.pem
first=$(serial shop.n1.test) second=$(serial shop.n2.test)
prints 'ca:shop.n2.test' curl -fs http://127.0.1.2:9081/metrics
# Each renewal has its own random time within the lifetime.
are_renewed() { is_renewed shop.n1.test "$first" && is_renewed shop.n2.test "$second"; }
within 60 are_renewed

fault '{"path": "/", "status": 502}'
first=$(serial shop.n1.test)
until is_renewed shop.n1.test "$first"; do serial shop.n1.test > /dev/null; sleep 0.2; done
prints 'the fallback spare: its certificate is served' state ca:shop.n1.test note
prints 'lacks a working second CA' raftgate status
rm fault

# Hosts wait for the wildcard that is being ordered.
issuer ca "$FRONT" "routes: {hostnames: ['*.w.test']}, $dns"
raftgate delete certificate wild --yes
echo 6 > processing
certificate w ca "'*.w.test'"
routes 1 5 'h%g.w.test'
within 10 prints 'certificate w is being ordered' state ca:h1.w.test message
before=$(requests /order-plz)
rm processing
within 30 is_served h5.w.test
test "$(requests /order-plz)" -le $((before + 1))
