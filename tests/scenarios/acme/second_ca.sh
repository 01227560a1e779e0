# A change from Pebble to Caddy's ACME server. Needs Caddy 2.11.
start_all
dns="dns: {rfc2136: {server: 127.0.0.1, keyName: gate, keySecret: '$KEY'}, resolvers: [127.0.0.1]}"
issuer ca "$CA" "$dns"
certificate shop ca "shop.test, '*.shop.test'"
within 30 is_served a.shop.test
cat > Caddyfile <<EOF
{
	admin off
	skip_install_trust
	auto_https disable_redirects
	storage file_system $PWD/caddy
}
https://127.0.0.1:14002 {
	bind 127.0.0.1
	tls certs/node1.pem certs/node1-key.pem
	acme_server {
		challenges dns-01
		allow_wildcard_names
		resolvers 127.0.0.1
	}
}
EOF
issuer ca https://127.0.0.1:14002/acme/local/directory "$dns"
within 30 prints 127.0.0.1:14002 state shop message
is_served a.shop.test
prints 'former CA' raftgate status
HOME=$PWD caddy run 2> caddy.log &
export ROOTS=caddy/pki/authorities/local/root.crt
within 60 is_served a.shop.test
