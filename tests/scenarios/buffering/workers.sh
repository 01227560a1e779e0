# Ten slow uploads and ten slow downloads of 30 MiB leave gunicorn's two synchronous workers free, as behind nginx.
# The slow clients use the ports 8444 and 9444, which carry 100 kB/s for each of them. The others use 8443 and 9443.
ip link set lo mtu 1500 gso_max_size 1500
nft -f - <<'END'
table inet slow {
    chain input {
        type filter hook input priority 0
        th dport { 8444, 9444 } limit rate over 1000 kbytes/second drop
        th sport { 8444, 9444 } limit rate over 1000 kbytes/second drop
    }
}
END
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=a.test \
    -addext subjectAltName=DNS:a.test 2>/dev/null
head -c 30M /dev/zero >body
listener() { printf '[[listener]]\nname = "p%s"\naddress = "127.0.1.1:%s"\ntls = true\nhttp3 = true\n' "$1" "$1"; }
LISTENER_KEYS=$(listener 8443; listener 8444) write_node 1
start_node 1
await_nodes 1
raftgate certificate set a --cert cert.pem --key key.pem --default --wait
cat >nginx.conf <<END
daemon off; user root; pid $PWD/nginx.pid; events {}
http {
    access_log off; client_max_body_size 0; client_body_temp_path $PWD/bodies; proxy_temp_path $PWD/responses;
    ssl_certificate $PWD/cert.pem; ssl_certificate_key $PWD/key.pem;
    server { listen 127.0.1.1:9443 ssl http2; listen 127.0.1.1:9444 ssl http2; location / { proxy_pass http://127.0.0.1:9001; } }
}
END
nginx -c "$PWD/nginx.conf" -e "$PWD/nginx.log" &
start_gunicorn --workers 2

# Usage: fetch PROTOCOL PORT PATH [FILE_TO_POST]. Replaces the calling shell.
fetch() {
    [ "$1" != http3 ] ||
        exec gtlsclient -q --exit-on-all-streams-close ${4:+-m POST -d "$4"} 127.0.1.1 "$2" "https://a.test$3"
    exec curl -fsk "--$1" -o /dev/null ${4:+-X POST -T "$4"} "https://127.0.1.1:$2$3"
}
export -f fetch

# Usage: measure PROTOCOL PORT. Prints the median time of 21 requests next to the slow clients, or "blocked".
measure() {
    local slow=() start
    for _ in {1..10}; do
        fetch "$1" $(($2 + 1)) /up body >/dev/null & slow+=($!)
        fetch "$1" $(($2 + 1)) /down/30 >/dev/null & slow+=($!)
    done
    # The load has no condition that both gateways show.
    sleep 5
    for _ in {1..21}; do
        start=$EPOCHREALTIME
        timeout 10 bash -c "fetch $1 $2 /" || { echo blocked; break; }
        awk "BEGIN { print ($EPOCHREALTIME - $start) * 1000 }"
    done >durations
    # This fails if a slow client has ended early.
    for pid in "${slow[@]}"; do kill -0 "$pid" || echo blocked >>durations; done
    kill -KILL "${slow[@]}"
    grep blocked durations || sort -n durations | awk 'NR == 11 { printf "%.0f ms\n", $1 }'
}

put_shop
for gateway in raftgate/8443/http1.1 raftgate/8443/http2 raftgate/8443/http3 nginx/9443/http1.1 nginx/9443/http2; do
    IFS=/ read -r name port protocol <<<"$gateway"
    result=$(measure "$protocol" "$port")
    echo "result: $name, $protocol, including the client's start and handshake: $result"
    [ "$result" != blocked ]
done
is 0 metric buffering_skipped_total

put Service shop '{endpoints: [127.0.0.1:9001]}'
is blocked measure http1.1 8443
within 10 prints 'give the service `buffering`' raftgate status
echo "result: raftgate without buffering: blocked, and status suggests it"
