# A running cluster picks up the files of `certs renew` without a failed request.
raftgate certs ca
raftgate certs client tester --days 2
for n in 1 2 3; do
    raftgate certs node $n --host 127.0.1.$n --days 2
    files="cert = 'certs/node$n.pem', key = 'certs/node$n-key.pem'"
    CLUSTER_KEYS="tls = {ca = 'certs/ca.pem', $files}" ADMIN_KEYS="tls = {client_ca = 'certs/ca.pem', $files}" write_node $n
    start_node $n
done
start_front
mkdir old
cp certs/* old
export RAFTGATE_CA=certs/ca.pem RAFTGATE_CERT=old/client-tester.pem RAFTGATE_KEY=old/client-tester-key.pem
within 30 raftgate route set shop --to 127.0.0.1:9001 --wait
for n in 1 2 3; do
    until test -e ./done; do
        RAFTGATE_SERVER=127.0.1.$n:9081 raftgate route set "r$n" --host "h$RANDOM.test" --to 127.0.0.1:9001 --wait > /dev/null && curl -fsS "http://127.0.1.$n:8081/" || echo failed
        echo
    done > responses$n 2>&1 &
done
cp certs/node1.pem certs/node1-backup.pem
chown nobody certs/node2-key.pem
mv certs/node3.pem linked.pem && ln -s ../linked.pem certs/node3.pem
raftgate certs renew
cmp certs/node1-backup.pem old/node1.pem
test "$(stat -c %U certs/node2-key.pem)" = nobody -a -L certs/node3.pem
for file in old/node?.pem old/client-tester.pem; do
    identity() { openssl x509 -in "$1" -noout -subject -ext subjectAltName,extendedKeyUsage; }
    test "$(identity "$file")" = "$(identity "certs/${file#old/}")"
done
# Usage: lasts ADDRESS
lasts() { openssl s_client -connect "$1" -cert certs/node1.pem -key certs/node1-key.pem < /dev/null 2> /dev/null | openssl x509 -noout -checkend 864000; }
for n in 1 2 3; do
    within 20 lasts 127.0.1.$n:7081
    within 20 lasts 127.0.1.$n:9081
done
export RAFTGATE_CERT=certs/client-tester.pem RAFTGATE_KEY=certs/client-tester-key.pem
raftgate cluster transfer "$(follower)"
raftgate route set last --host last.test --to 127.0.0.1:9001 --wait
touch ./done
if grep failed responses?; then false; fi
echo "result: $(cat responses? | grep -c backend) writes and requests"
