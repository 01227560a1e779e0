# Ten renewals of 60 s certificates under load, while the CA rejects 30 % of the nonces.
LIFETIME=60 BAD_NONCES=30 start_all
host=shop.n$(follower).test
raftgate certificate auto "$CA" --agree-to-terms --root certs/ca.pem
raftgate route set shop --host "$host" --to 127.0.0.1:9001
within 30 is_served "$host"
# Each request has its own handshake.
for n in 1 2 3; do
    until test -e ./done; do
        curl -sS -o /dev/null -w '%{http_code}\n' --cacert roots.pem --resolve "$host:443:127.0.1.$n" "https://$host/" || true
        sleep 0.1
    done > responses$n 2>&1 &
done
has_issued() { test "$(issued)" -ge "$1"; }
within 700 has_issued 11
touch ./done
if grep -v '^200$' responses?; then false; fi
echo "result: $(cat responses? | wc -l) requests, $(issued) certificates, $(orders) orders"
