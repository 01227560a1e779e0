# Three nodes with mutual TLS: HTTP on ports 8081-8083, HTTPS on 8441-8443.
#   docker compose -f cluster/compose.yaml up --build -d
#   docker compose -f cluster/compose.yaml run --rm cli cluster status
# Ephemeral proxies are optional. Docker chooses their ports, which `ps proxy` lists.
#   docker compose -f cluster/compose.yaml up -d --scale proxy=5
name: raftgate

x-node: &node
  image: raftgate
  pull_policy: never
  depends_on: {init: {condition: service_completed_successfully}}
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  sysctls: {net.ipv4.ip_unprivileged_port_start: 0}

services:
  # Writes configurations and certificates, once. The redirect to HTTPS is removed, because it would lead to port 443.
  init:
    image: raftgate
    build: {context: .., dockerfile: cluster/Dockerfile}
    user: root
    entrypoint: [sh, -ec]
    command:
    - |
      if ! test -e /setup/client.env; then
        raftgate init --host node1,node2,node3 --dir /setup >/dev/null
        sed -i '/[Rr]edirect/d' /setup/node?/node.toml
      fi
      if ! test -e /setup/proxy/node.toml; then
        test -e /setup/certs/proxy.pem || raftgate certs proxy --dir /setup/certs >/dev/null
        cp /setup/certs/ca.pem /setup/certs/proxy.pem /setup/certs/proxy-key.pem /setup/proxy
        cat >/setup/proxy/node.toml <<END
      data_dir = "/var/lib/raftgate"

      [cluster]
      ephemeral = true
      join = "node1:7081,node2:7081,node3:7081"
      peer_address = "0.0.0.0:7081"
      tls = { ca = "/etc/raftgate/ca.pem", cert = "/etc/raftgate/proxy.pem", key = "/etc/raftgate/proxy-key.pem" }

      [admin]
      address = "0.0.0.0:9081"
      tls = { cert = "/etc/raftgate/proxy.pem", key = "/etc/raftgate/proxy-key.pem", client_ca = "/etc/raftgate/ca.pem" }

      [[listener]]
      address = "0.0.0.0:80"

      [[listener]]
      name = "https"
      address = "0.0.0.0:443"
      tls = true
      END
      fi
      chown -R 10001 /setup
    volumes: [setup:/setup, config1:/setup/node1, config2:/setup/node2, config3:/setup/node3, config-proxy:/setup/proxy]
  node1:
    <<: *node
    ports: ["127.0.0.1:8081:80", "127.0.0.1:8441:443", "127.0.0.1:8441:443/udp"]
    volumes: [config1:/etc/raftgate:ro, data1:/var/lib/raftgate]
  node2:
    <<: *node
    ports: ["127.0.0.1:8082:80", "127.0.0.1:8442:443", "127.0.0.1:8442:443/udp"]
    volumes: [config2:/etc/raftgate:ro, data2:/var/lib/raftgate]
  node3:
    <<: *node
    ports: ["127.0.0.1:8083:80", "127.0.0.1:8443:443", "127.0.0.1:8443:443/udp"]
    volumes: [config3:/etc/raftgate:ro, data3:/var/lib/raftgate]
  # All replicas share one configuration and one certificate. Each has an anonymous volume for its data.
  proxy:
    <<: *node
    scale: 0
    ports: ["127.0.0.1::80", "127.0.0.1::443"]
    volumes: [config-proxy:/etc/raftgate:ro]
  cli:
    image: raftgate
    pull_policy: never
    profiles: [cli]
    entrypoint: [sh, -c, '. /setup/client.env && exec raftgate "$$@"', raftgate]
    volumes: [setup:/setup:ro]

volumes: {setup: {}, config1: {}, config2: {}, config3: {}, config-proxy: {}, data1: {}, data2: {}, data3: {}}
