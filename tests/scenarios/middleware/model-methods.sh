# Every method of the SDKs of OpenAI, Anthropic and Gemini pays what it should, by docs/reference/quotas.md.
set -euo pipefail
export FOUNDERS=1 PYTHONPATH=$TOOLS/models RAFTGATE_SERVER=127.0.1.1:9081
. "$TOP/tests/cluster.sh"
ip link set lo up
write_node 1
start_node 1
await_nodes 1
put Consumer acme '{apiKeys: [{name: a, key: Zr8sLq2vXw9pKd4nTy7bQm3c}]}'
put Policy tokens '{authentication: {apiKey: {header: X-Key, queryParam: key}}, quota: {cost: {tokens: {includeUsage: true}}}}'
put Service model '{endpoints: [127.0.0.1:9001]}'
put Route model '{policies: [tokens], rules: [{backendRefs: [model]}]}'
python3 -B "$SUPPORT/model_methods.py" Zr8sLq2vXw9pKd4nTy7bQm3c
prints 'calls to /v1/audio/speech are often estimated' raftgate status
