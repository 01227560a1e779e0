# Large transfers with three other implementations of QUIC, and changes of a client's port with four workers.
: "${MIB:=10}" "${ROUNDS:=10}"
FOUNDERS=1 TOP_KEYS='workers = 4'
start_all
prints 'HTTPS, HTTP/3' raftgate get listeners
digest=$(curl -fs "http://127.0.0.1:4000/download/$MIB" | sha256sum | cut -d ' ' -f 1)

ngtcp2 "/download/$MIB" --quiet --download=.
ngtcp2 /upload --download=. --http-method=POST --data="$MIB" | grep -a '^http: stream' > upload.txt
is "$digest" cat upload
prints ':status: 103' cat upload.txt
prints 'x-received: none' cat upload.txt
is "$digest yes" env PYTHONPATH="$TOOLS/aioquic" python3 "$SUPPORT/transfer.py" "$MIB"
is "$digest" browse transfer "$MIB"
is '3 raftgate' browse follow 1
put Policy keys '{authentication: {apiKey: {}}}'
put Policy small '{limits: {maxRequestBody: 1KiB}}'
for name in keys small; do put Route $name "{policies: [$name], rules: [{matches: [{path: {value: /$name}}], backendRefs: [{name: all}]}]}"; done
is $'401\n413' browse refused 4

resuming=(--session-file=session --tp-file=parameters)
prints ':status: 200' ngtcp2 /after/200 "${resuming[@]}"
ngtcp2 / "${resuming[@]}" > resumed.txt
prints ':status: 200' cat resumed.txt
prints 'Early data was rejected by server' cat resumed.txt

for _ in $(seq "$ROUNDS"); do
    ngtcp2 / --nat-rebinding --change-local-addr=100ms --delay-stream=200ms > rebound.txt
    prints 'Local address is now' cat rebound.txt
    prints ':status: 200' cat rebound.txt
done
prints '"protocol":"HTTP/3"' bash -c 'raftgate tail --limit 1 -o json & sleep 1; gtlsclient -q --exit-on-all-streams-close 127.0.1.1 443 https://a.test/; wait'
echo "result: $MIB MiB in each direction with ngtcp2, aioquic and Chromium; $ROUNDS of $ROUNDS connections kept after a change of their port"
