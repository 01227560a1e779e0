# The node's roots and sockets, fallbacks, and the rights to use them. The proxy's crate tests how files are served.
start_gateway
start_echo
mkdir -p release/shop/docs
(cd release/shop; echo home > index.html; echo docs > docs/index.html; echo 'ü b' > 'ü b.txt'; seq 2000 > app.js)
put Service site '{files: {root: www, path: shop}}'
put Route site '{rules: [{backendRefs: [site]}]}'
body() { curl -s --compressed "${@:2}" "$GATEWAY$1"; }
is home body /
is 'ü b' body /%C3%BC%20b.txt --http2-prior-knowledge
put Policy login '{authentication: {basic: {}}}'
put Service app '{endpoints: ["127.0.0.1:9001"]}'
put Service site '{files: {root: www, path: shop, fallback: app}}'
is docs body /docs/
put Route gitlab '{hostnames: [gitlab], rules: [{backendRefs: [site]}, {matches: [{path: /api/g/p}], backendRefs: [app]},
    {matches: [{path: {type: Exact, value: /docs/}}], backendRefs: [site], filters: [{type: Policy, policy: login}]}]}'
is /api/g%2Fp header Seen-Target /api/g%2Fp -H 'Host: gitlab'
is 400 status /docs/index.html -H 'Host: gitlab'
put Service app '{endpoints: ["127.0.0.1:9001"], policies: [login]}'
is '200 401' echo "$(status /app.js) $(status /missing)"
prints 'files in www/shop, or else service app' raftgate explain "$GATEWAY/a"
prints 'form a cycle' put Service app '{files: {root: www, fallback: site}}'
prints 'cannot be combined with `files`' put Service app '{files: {root: www}, endpoints: ["127.0.0.1:9001"]}'
prints 'without `.`, `..`' put Service app '{files: {root: www, path: ../data1}}'

# The node's file decides what exists.
put Service site '{files: {root: more}}'
put Service docker '{endpoints: ["unix:/run/other.sock"]}'
put Route docker '{rules: [{matches: [{path: /docker}], backendRefs: [docker]}]}'
is '503 503' echo "$(status /) $(status /docker)"
prints 'needs `files.roots.more`' raftgate status
prints 'needs /run/other.sock' raftgate status
sed -i "s|roots = {|roots = {more = '$PWD/later', |" node1.toml
kill -HUP "${node_pids[1]}"
within 10 prints 'lacks its directory' raftgate status
is 503 status /
ln -s release/shop later
is home body /
python3 -c 'import http.server as h, socketserver as s
class Kept(h.BaseHTTPRequestHandler):
    protocol_version, client_address, log_message = "HTTP/1.1", None, print
    def do_GET(self): self.send_response(204); self.end_headers()
s.ThreadingUnixStreamServer("app.sock", Kept).serve_forever()' > socket.log &
put Service docker "{endpoints: ['unix:$PWD/app.sock']}"
within 10 is 204 status /docker
sed -i 's|sockets = [^]]*|sockets = [|' node1.toml
kill -HUP "${node_pids[1]}"
within 5 is '503 503' eval 'echo $(status /docker) $(status /docker)'
for root in . data1/x /; do
    sed "s|more = '[^']*'|more = '$root'|" node1.toml > bad.toml
    prints 'files.roots.more`: overlaps' raftgate check bad.toml
done
prints "only a Service's own" raftgate endpoint set app one --address "unix:$PWD/app.sock"

RAFTGATE_TOKEN=$(raftgate access init)
export RAFTGATE_TOKEN
raftgate account set shop --role editor --prefix shop- --use Files/www/shop --use Socket/run/shop.sock --use Service/app
RAFTGATE_TOKEN=$(raftgate token create shop)
put Service shop-a '{files: {root: www, path: shop/docs}}'
put Service shop-b '{endpoints: ["unix:/run/shop.sock"]}'
for path in '' shopping other; do prints 'lacks "Files/www' put Service shop-a "{files: {root: www, path: '$path'}}"; done
prints 'lacks "Socket/run/other.sock"' put Service shop-b '{endpoints: ["unix:/run/other.sock"]}'
prints 'shared Service' put Service shop-a '{files: {root: www, path: shop, fallback: app}}'
