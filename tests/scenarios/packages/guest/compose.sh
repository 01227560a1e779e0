# shellcheck shell=bash
# Runs cluster/compose.yaml.
compose() { docker compose --progress quiet -f /source/cluster/compose.yaml "$@"; }
serves() { [ "$(curl -sS -m 10 "http://$1/")" = hello ]; }

compose up --build -d
eventually compose run --rm -T cli cluster status </dev/null
# shellcheck disable=SC2016
docker run -d --name backend --network host debian:bookworm-slim perl -MIO::Socket::INET -e '
    $port = IO::Socket::INET->new(LocalPort => 9001, Listen => 9);
    while ($client = $port->accept) { while (<$client>) { last if /^\r/ } print $client "HTTP/1.0 200 OK\r\n\r\nhello"; close $client }'
eventually compose run --rm -T cli route set hello --to 172.17.0.1:9001 </dev/null
for port in 8081 8082 8083; do eventually serves "127.0.0.1:$port"; done
compose down
compose up -d --scale proxy=1
for address in 127.0.0.1:{8081,8082,8083} "$(compose port proxy 80)"; do eventually serves "$address"; done
eventually compose run --rm -T cli cluster status </dev/null
