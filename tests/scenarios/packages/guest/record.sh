# shellcheck shell=bash
# Prints tests/fixtures/docker-ping.txt and docker-events.jsonl, with the filter that a node uses.
get() { curl -s --unix-socket /var/run/docker.sock "http://docker$1" "${@:2}"; }
start=$((EPOCHSECONDS + 1))
sleep 1
docker run --name shop --label raftgate.host=shop.example.com debian:bookworm-slim true
get /_ping -i --no-styled-output
echo
get "/events?since=$start&until=$((EPOCHSECONDS + 1))" -G \
    --data-urlencode 'filters={"event":["start","die","died","rename","pause","unpause","health_status","connect","disconnect"]}'
