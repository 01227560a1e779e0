# shellcheck shell=bash
# Follows the guide for Docker, and then changes its containers under traffic. It prints tests/fixtures/docker-container.json.
compose() { docker compose --progress quiet "$@"; }
block() { sed -n "/^\`\`\`$1/,/^\`\`\`\$/p" /docker.md | grep -v '^```'; }
page() { curl -s -m 3 -w ' %{http_code}\n' -H "Host: $1.example.com" "${2:-127.0.0.1}/" | tr -d '\n' || true; }
gives() { [[ $(page "$1" "${3:-}") == *$2* ]]; }
has_replicas() { [ "$(for _ in {1..9}; do page shop; echo; done | sort -u | sed 's/^shop .* 200$/x/' | tr -d '\n')" = "$1" ]; }
list() { curl -s --unix-socket /var/run/docker.sock http://docker/containers/json "$@"; }
restart_engine() {
    kill "$(</var/run/docker.pid)"
    eventually test ! -e /var/run/docker.pid
    dockerd >/docker.log 2>&1 &
    eventually docker ps -q
}

docker build -q -t raftgate -f /source/cluster/Dockerfile /source
mkdir /site
cd /site || exit
cat >server <<'END'
use IO::Socket::INET;
$SIG{TERM} = sub { exit };
$SIG{PIPE} = 'IGNORE';
$port = IO::Socket::INET->new(LocalPort => 80, Listen => 99, ReuseAddr => 1);
while ($client = $port->accept) { while (<$client>) { last if /^\r/ } print $client "HTTP/1.0 200 OK\r\n\r\n$ENV{APP} $ENV{HOSTNAME}"; close $client }
END
printf '%s\n' 'FROM debian:bookworm-slim' 'COPY server /' 'ENV APP=shop' 'EXPOSE 80' 'CMD ["perl", "/server"]' | docker build -q -t shop -f - .
block yaml >compose.yaml
eval "$(block sh)" 2>&1 | cat
eventually gives shop 'shop '
list -G --data-urlencode 'filters={"name":["shop"]}'

echo "== a list of labels, and a health check"
cat >compose.override.yaml <<'END'
services:
  blog:
    image: shop
    restart: unless-stopped
    environment: [APP=blog]
    ports: ["127.0.0.1::80"]
    healthcheck: {test: [CMD, test, -e, /ready], interval: 3s, retries: 1}
    labels:
    - RAFTGATE.HOST="Blog.example.com, news.example.com"
END
compose up -d
eventually gives blog 503
docker exec site-blog-1 touch /ready &
until [[ $(list) == *'(healthy)'* ]]; do :; done
listed=${EPOCHREALTIME/./}
until gives news 'blog '; do :; done
echo "live $(((${EPOCHREALTIME/./} - listed) / 1000)) ms after its appearance in the list"
while sleep 0.3; do for name in shop blog; do echo "$name: $(page $name)"; done; done >/pages &
traffic=$!

echo "== scale, recreate and restart"
compose up -d --scale shop=3
eventually has_replicas xxx
compose up -d --scale shop=1
eventually has_replicas x
compose up -d --force-recreate shop
eventually has_replicas x
# The two applications exchange their addresses, first under the gateway and then without it.
compose stop shop blog
docker start site-blog-1 site-shop-1
eventually has_replicas x
compose stop
docker start site-shop-1 site-blog-1 site-gateway-1
eventually has_replicas x
restart_engine
eventually has_replicas x
eventually gives blog 'blog '
sed -E 's/ [0-9a-f]{12} / /; s/\{.*\}//' /pages | sort | uniq -c
[ "$(grep -cE '^shop: blog|^blog: shop| 404$' /pages)" = 0 ]
kill "$traffic"

echo "== three nodes, of which two replay a list"
compose stop gateway
cat >replay <<'END'
use IO::Socket::INET;
($host, $list) = @ARGV;
$SIG{PIPE} = 'IGNORE';
$port = IO::Socket::INET->new(LocalAddr => "$host:2375", Listen => 9);
while ($client = $port->accept) { while (<$client>) { last if /^\r/ } print $client "HTTP/1.0 200 OK\r\nApi-Version: 1.45\r\n\r\n$list"; close $client }
END
recorded=$(list -G --data-urlencode 'filters={"name":["blog"]}')
for id in 1 2 3; do
    socket=/var/run/docker.sock
    if ((id > 1)); then
        socket=http://127.0.0.$id:2375
        perl replay "127.0.0.$id" "$(sed -E "s/Blog\./blog$id./; s/news\./news$id./; s/\"site\"/\"site$id\"/; s/\"Id\":\"/&$id/" <<<"$recorded")" &
    fi
    RAFTGATE_DOCKER__SOCKET=$socket RAFTGATE_CLUSTER__INITIAL_MEMBERS='{1 = "127.0.0.1:7081", 2 = "127.0.0.2:7081", 3 = "127.0.0.3:7081"}' \
        /builder/program serve --node-id $id --data-dir /data$id --peer-address 127.0.0.$id:7081 --admin-address 127.0.0.$id:9081 --address 127.0.0.$id:80 2>/node$id.log &
done
block sh | grep -o '{kind.*}' >discovery.yaml
eventually /builder/program apply -f discovery.yaml
for id in 1 2 3; do for name in blog blog2 blog3; do eventually gives $name 'blog ' 127.0.0.$id; done; done
# Its port is not published.
gives shop 500
kill -9 $!
eventually gives blog3 503
gives blog 'blog ' 127.0.0.2
gives blog2 'blog '
/builder/program get discovery
