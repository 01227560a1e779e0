# Three nodes with mutual TLS: HTTP on ports 8081-8083, HTTPS on 8441-8443.
#   docker compose -f cluster/compose.yaml up --build -d
#   docker compose -f cluster/compose.yaml run --rm cli cluster status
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
    command: ["test -e /setup/client.env || { raftgate init --host node1,node2,node3 --dir /setup >/dev/null; sed -i '/[Rr]edirect/d' /setup/node?/node.toml; }; chown -R 10001 /setup"]
    volumes: [setup:/setup, config1:/setup/node1, config2:/setup/node2, config3:/setup/node3]
  node1:
    <<: *node
    ports: ["127.0.0.1:8081:80", "127.0.0.1:8441:443"]
    volumes: [config1:/etc/raftgate:ro, data1:/var/lib/raftgate]
  node2:
    <<: *node
    ports: ["127.0.0.1:8082:80", "127.0.0.1:8442:443"]
    volumes: [config2:/etc/raftgate:ro, data2:/var/lib/raftgate]
  node3:
    <<: *node
    ports: ["127.0.0.1:8083:80", "127.0.0.1:8443:443"]
    volumes: [config3:/etc/raftgate:ro, data3:/var/lib/raftgate]
  cli:
    image: raftgate
    pull_policy: never
    profiles: [cli]
    entrypoint: [sh, -c, '. /setup/client.env && exec raftgate "$$@"', raftgate]
    volumes: [setup:/setup:ro]

volumes: {setup: {}, config1: {}, config2: {}, config3: {}, data1: {}, data2: {}, data3: {}}
