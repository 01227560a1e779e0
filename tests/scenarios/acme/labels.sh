# A container's label gets a certificate. The engine replays the recorded container.
cat > engine.py <<'END'
from http.server import SimpleHTTPRequestHandler, test
class Engine(SimpleHTTPRequestHandler):
    def end_headers(self):
        self.send_header("Api-Version", "1.45")
        super().end_headers()
test(Engine, bind="127.0.0.1", port=2375)
END
touch _ping
mkdir -p v1.45/containers
jq '[.Labels["raftgate.host"] = "shop.n2.test" | .Ports[0] += {IP: "127.0.0.1", PublicPort: 9001}]' "$TOP/tests/fixtures/docker-container.json" > v1.45/containers/json
python3 engine.py > /dev/null 2>&1 &
TOP_KEYS='docker.socket = "http://127.0.0.1:2375"' start_all
issuer ca "$CA" 'routes: {}'
put Discovery docker '{type: Docker, hostnames: ["*.n2.test"]}'
within 60 is_served shop.n2.test
is 'backend /a' curl -fs --cacert roots.pem --resolve shop.n2.test:443:127.0.1.3 https://shop.n2.test/a
is 1 orders
