# A listener that requires client certificates still passes TLS-ALPN-01, and a failed challenge is followed by the next one.
start_dns; start_ca; start_front
start_cluster 'tls = { client_ca = "certs/ca.pem" }'
issuer ca "$CA"
certificate first ca first.n2.test
within 30 prints Valid state first state
nft add table inet f '{ chain in { type filter hook input priority 0; tcp dport 443 reject with tcp reset; }; }'
certificate second ca second.n2.test
within 30 prints Failed state second state
raftgate certificate renew second
within 30 prints Valid state second state
