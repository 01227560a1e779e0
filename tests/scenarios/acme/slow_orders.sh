# Orders that wait, a download that fails, a certificate from the future, and a CDN.
BAD_NONCES=0 start_all
issuer ca "$FRONT" "routes: {}"
issuer other "$CA"
echo 15 > processing
routes 1 8 'p%g.n1.test'
has_finalized() { test "$(requests /finalize-order)" = 8; }
within 10 has_finalized
certificate other other other.n2.test
within 10 is_served other.n2.test
polls=$(requests /my-order)
raftgate cluster transfer "$(follower)"
sleep 5
test "$(requests /my-order)" = "$polls"
rm processing
within 30 has Valid 9
test "$(orders)" = 9

fault '{"path": "/certZ", "status": 404}'
routes 1 1 'd%g.n1.test'
has_failed() { test "$(requests /certZ)" -ge $((8 + $1)); }
# Each request ends the back-off, so these attempts stand for more than ten minutes.
for count in 1 2 3 4 5 6; do
    within 30 has_failed $count
    within 10 prints certZ state ca:d1.n1.test message
    [ $count = 6 ] || raftgate certificate renew d1.n1.test
done
rm fault
raftgate certificate renew d1.n1.test
within 30 is_served d1.n1.test
test "$(orders)" = 10 -a "$(issued)" = 10

old=$(serial d1.n1.test)
echo 10 > ahead
raftgate certificate renew d1.n1.test
has_issued() { test "$(issued)" = 11; }
within 10 has_issued
sleep 3
is_served d1.n1.test
test "$(serial d1.n1.test)" = "$old"
rm ahead
subject() { openssl s_client -connect 127.0.1.2:443 -servername d1.n1.test < /dev/null 2> /dev/null | openssl x509 -noout -issuer; }
within 20 prints "$(openssl x509 -in certs/ca.pem -noout -subject | sed s/subject/issuer/)" subject

# TLS-ALPN-01 cannot pass the CDN, so only the first host tries it.
routes 1 1 'a%g.cdn.test'
within 30 prints Failed state ca:a1.cdn.test state
raftgate certificate renew a1.cdn.test
within 30 is_served a1.cdn.test
before=$(orders)
routes 2 2 'a%g.cdn.test'
within 30 is_served a2.cdn.test
test "$(orders)" = $((before + 1))
