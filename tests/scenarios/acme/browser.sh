# Chromium follows the manual's commands from HTTP to a trusted HTTPS page.
# The node needs port 80 of all addresses.
start_dns; start_ca; WITHOUT_CDN=1 start_front
mkdir site
(cd site && raftgate init --host 127.0.1.1)
sed -i "s|/var/lib/raftgate|$PWD/data|; s|/etc/raftgate|$PWD/site/node1|g" site/node1/node.toml
raftgate serve --config site/node1/node.toml 2> node1.log &
# shellcheck source=/dev/null
. site/client.env
within 30 raftgate get all
commands=$(sed -n '/^```sh/,/^```/{/^raftgate/p}' "$TOP/docs/guides/acme.md")
commands=${commands/letsencrypt/$CA --root certs/ca.pem}
within 30 eval "${commands/shop.example.com/shop.n1.test}"
within 30 serial shop.n1.test

export HOME=$PWD
mkdir -p .pki/nssdb
certutil -d sql:.pki/nssdb -N --empty-password
certutil -d sql:.pki/nssdb -A -t C,, -n pebble -i root.pem
# The listener on port 80 serves no page, so this text can only come over HTTPS.
prints 'backend /cart' chromium --headless --no-sandbox --disable-gpu --host-resolver-rules='MAP shop.n1.test 127.0.1.1' --dump-dom http://shop.n1.test/cart
