# Customers' domains behind nginx as a CDN. Only those that lead to the cluster are ordered.
pebble-challtestsrv -dns01 127.0.0.1:53 -management 127.0.0.1:8055 -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 '' -defaultIPv6 '' > dns.out 2>&1 &
address() { curl -fsS http://127.0.0.1:8055/add-a -d "{\"host\": \"$1.\", \"addresses\": [\"$2\"]}"; }
within 20 address edge.saas.test 127.0.1.1
start_ca
start_front
start_cluster

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=cdn -keyout cdn.key -out cdn.pem 2> /dev/null
cat > nginx.conf <<'END'
daemon off; master_process off; pid nginx.pid; events {}
http {
    log_format short '$server_addr:$server_port $host $status $http_user_agent';
    access_log cdn.out short;
    ssl_certificate cdn.pem; ssl_certificate_key cdn.key;
    proxy_set_header Host $host; proxy_ssl_server_name on; proxy_ssl_name $host;
    server { listen 127.0.3.1:80; location / { proxy_pass http://127.0.1.2; } }
    server { listen 127.0.3.2:80; listen 127.0.3.3:80; return 301 https://$host$request_uri; }
    server { listen 127.0.3.2:443 ssl; location / { proxy_pass http://127.0.1.2; } }
    server { listen 127.0.3.3:443 ssl; listen 127.0.3.4:80; location / { proxy_pass https://127.0.1.3; } }
    server { listen 127.0.3.5:80; return 200 parked; }
    server { listen 127.0.3.6:80; location ~ ([^/]*)$ { return 200 $1.thumbprint; } }
}
END
nginx -p "$PWD" -e nginx.log -c nginx.conf &

# The CDN uses HTTP, redirects to HTTPS, does that and reaches the cluster by HTTPS, or only does the latter.
right=(plain.test redirect.test full.test origin.test)
# Another server responds to everything, or echoes the token. The last host has both a right and a wrong address.
wrong=(parked.test echo.test mixed.test)
i=0
for host in "${right[@]}" "${wrong[@]}"; do address "$host" "127.0.3.$((i++ % 6 + 1))"; done
address mixed.test 127.0.3.5
issuer ca "$CA" "routes: {pointsTo: [edge.saas.test], resolvers: [127.0.0.1]}"
start=$SECONDS
for host in "${right[@]}" "${wrong[@]}"; do put Route "$host" "{hostnames: [$host]}"; done
for host in "${right[@]}"; do within 60 is_served "$host"; done
echo "result: $(orders) orders for 4 hosts behind a CDN, served after $((SECONDS - start)) s"
has WaitingForDns 3
for host in "${wrong[@]}"; do ! grep -qF "$host" pebble.out || false; done
