# Profiles, renewal windows (ARI) and external account binding. Needs Pebble 2.10.
BAD_NONCES=0 start_all '{"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid": "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"},
    "profiles": {"default": {"description": "", "validityPeriod": 7776000}, "brief": {"description": "", "validityPeriod": 200}}}'
issuer ca "$FRONT"
certificate shop ca shop.n1.test
within 30 prints externalAccountRequired state shop message
issuer ca "$FRONT" "profile: brief, externalAccountBinding: {keyId: kid, key: zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W}"
within 30 is_served shop.n1.test
expiry=$(date -d "$(state shop expiresAt)" +%s)
test $((expiry - $(date +%s))) -le 200

# Usage: set_window START END
set_window() {
    openssl s_client -connect 127.0.1.1:443 -servername shop.n1.test < /dev/null 2> /dev/null | openssl x509 |
        jq -Rs --argjson from "$1" --argjson to "$2" '{Certificate: ., ARIResponse: ({suggestedWindow: {start: ($from | todate), end: ($to | todate)}} | tojson)}' |
        curl -fs --cacert certs/ca.pem -d @- https://127.0.0.1:15000/set-renewal-info/
}
is_due_late() { test "$(date -d "$(state shop nextAttemptAt)" +%s)" -ge $((expiry - 40)); }
old=$(serial shop.n1.test)
set_window $((expiry - 35)) $((expiry - 30))
within 30 is_due_late
# A window that ends before it starts is ignored.
set_window "$(date +%s)" $(($(date +%s) - 10))
queries=$(requests /draft-ietf-acme-ari)
is_queried() { test "$(requests /draft-ietf-acme-ari)" -gt "$queries"; }
within 30 is_queried
sleep 1
is_due_late
restart 'mkdir saved; cp -a data? saved'
within 30 is_served shop.n1.test
set_window $(($(date +%s) - 10)) "$(date +%s)"
within 40 is_renewed shop.n1.test "$old"

# The cluster forgets that renewal, so the CA refuses the next order's `replaces`.
restart 'rm -r data?; mv saved/* .'
within 60 is_renewed shop.n1.test "$old"
echo "result: $(orders) orders accepted of $(wc -l < order-times)"
test "$(wc -l < order-times)" = 4 -a "$(orders)" = 3
