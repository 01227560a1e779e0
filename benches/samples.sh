# Inputs that several benchmarks share.

# Prints about 20 KB of JSON.
large_json() {
    awk 'BEGIN {printf "["; for (i = 0; i < 300; i++) printf "{\"id\":%d,\"name\":\"item %d\",\"price\":%d.95,\"tags\":[\"a\",\"b\"]},", i, i * 7919 % 1000, i * 31 % 97; print "0]"}'
}

# Usage: haproxy_configuration PORT BACKEND_PORT RULES. HAProxy sets the same headers as raftgate.
haproxy_configuration() {
    cat <<CONF
global
  nbthread 1
  maxconn 8192
defaults
  mode http
  http-reuse always
  timeout connect 5s
  timeout client 60s
  timeout server 60s
frontend gateway
  bind 127.0.0.1:$1
  $3
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Forwarded-Proto http
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request add-header Via "%[req.ver] haproxy"
  http-request set-header X-Request-Id %[uuid()]
  default_backend backend
backend backend
  server one 127.0.0.1:$2 pool-max-conn 256
CONF
}

# Usage: new_token KEY_FILE. Creates an RSA key, and sets $token and the $token_policy that accepts it.
new_token() {
    local modulus text
    encoded() { basenc --base64url -w0 | tr -d =; }
    modulus=$(openssl genrsa 2048 | tee "$1" | openssl rsa -noout -modulus | cut -d= -f2 | basenc --base16 -d | encoded)
    token_policy="authentication: {jwt: [{issuer: login, audiences: [orders], keys: {keys: [{kty: RSA, n: $modulus, e: AQAB}]}}]}"
    text=$(echo '{"alg":"RS256"}' | encoded).$(echo '{"iss":"login","aud":"orders","sub":"a","exp":9999999999}' | encoded)
    token=$text.$(printf %s "$text" | openssl dgst -sha256 -sign "$1" | encoded)
}
