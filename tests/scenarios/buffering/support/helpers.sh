# Functions for the scenarios of buffering.
set -euo pipefail
export FOUNDERS=1 PYTHONPATH=$SUPPORT:$TOOLS/deploys PYTHONDONTWRITEBYTECODE=1 RAFTGATE_SERVER=127.0.1.1:9081
. "$TOP/tests/cluster.sh"
ip link set lo up

# Usage: start_gunicorn OPTION... Sets `gunicorn` to its process.
start_gunicorn() {
    HOME=$PWD python3 -m gunicorn --bind 127.0.0.1:9001 "$@" application:wsgi 2>>gunicorn.log &
    export gunicorn=$!
    within 30 curl -fs 127.0.0.1:9001
}

put_shop() {
    put Service shop '{endpoints: [127.0.0.1:9001], buffering: {}}'
    put Route shop '{rules: [{backendRefs: [shop]}]}'
}

# Usage: begin_transfers COUNT MIB [HOST]. Returns once all are halfway.
begin_transfers() {
    rm -f go
    python3 "$SUPPORT/transfers.py" "${3:-127.0.1.1}" "$1" "$2" >paused &
    transfers=$!
    within 600 is "$1" bash -c 'grep -o paused paused | wc -l'
}

end_transfers() {
    touch go
    wait "$transfers"
}

# Usage: metric PATTERN [HOST]. Prints the sum of the matching series.
metric() { curl -fs "${2:-127.0.1.1}:9081/metrics" | awk -v pattern="^raftgate_$1" '$0 ~ pattern { sum += $2 } END { printf "%.0f", sum }'; }
