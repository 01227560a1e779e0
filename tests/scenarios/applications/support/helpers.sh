# Functions for the scenarios. One node listens on 127.0.1.1, with the root `www` and the socket app.sock.
set -Eeuo pipefail
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
ip link set lo up
PACKAGES=$TOOLS/applications
GATEWAY=http://127.0.1.1:8081
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PACKAGES/python no_proxy='*' RAFTGATE_SERVER=127.0.1.1:9081 FOUNDERS=1
. "$TOP/tests/cluster.sh"

start_gateway() {
    mkdir -p release && ln -sfn release www
    TOP_KEYS="files = {roots = {www = '$PWD/www'}, sockets = ['$PWD/app.sock']}" write_node 1
    start_node 1
    await_nodes 1
}

# Starts the backend of echo.py as the service `echo`.
start_echo() {
    python3 "$SUPPORT/echo.py" 2> echo.log &
    within 20 curl -fs http://127.0.0.1:9001/
    put Service echo '{endpoints: ["127.0.0.1:9001"]}'
}

# Usage: get PATH [OPTION...]. Prints the response with its headers.
get() { curl -sig --path-as-is --max-time 20 "${@:2}" "$GATEWAY$1" | tr -d '\r'; }

# Usage: header NAME PATH [OPTION...]
header() { get "${@:2}" | sed -n "1,/^$/s/^$1: //Ip"; }

status() { get "$@" | sed -n '1s/^[^ ]* \([0-9]*\).*/\1/p'; }
