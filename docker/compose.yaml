# Runs three nodes and an agent on one machine. See docs/operations/containers.md.
#
#   docker-compose -f docker/compose.yaml up -d                           or `docker compose`
#   docker-compose -f docker/compose.yaml --profile prometheus up -d      with Prometheus on 127.0.0.1:9090
#   docker-compose -f docker/compose.yaml --profile postgres up -d        with the tasks mirrored into PostgreSQL
#
# This setup has no access control, so the ports are published on loopback only. Set BIND to publish them on another address.

x-node: &node
  image: task-coordinator:latest
  restart: unless-stopped
  stop_grace_period: 20s # Time to finish open requests, transfer leadership and flush.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536} # Each connection and each relayed stream needs a file descriptor. Docker's default may be 1,024.

x-cluster: &cluster
  CLUSTER_NODES: node-1,node-2,node-3
  RAFT_PORT: "5000"
  TASKQUORUM_HTTP: "[::]:8080" # Listens on IPv6 and IPv4, or only on IPv4 if the host has no IPv6.
  TASKQUORUM_INSECURE: "1"

x-clients: &clients
  TASKQUORUM_SERVER: http://node-1:8080,http://node-2:8080,http://node-3:8080

services:
  node-1:
    <<: *node
    hostname: node-1
    environment: {<<: *cluster, NODE_ID: node-1}
    ports: ["${BIND:-127.0.0.1}:8080:8080", "${BIND:-127.0.0.1}:5000:5000"]
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    hostname: node-2
    environment: {<<: *cluster, NODE_ID: node-2}
    ports: ["${BIND:-127.0.0.1}:8081:8080", "${BIND:-127.0.0.1}:5001:5000"]
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    hostname: node-3
    environment: {<<: *cluster, NODE_ID: node-3}
    ports: ["${BIND:-127.0.0.1}:8082:8080", "${BIND:-127.0.0.1}:5002:5000"]
    volumes: ["node-3:/data"]

  # A sample agent with the task types echo, sleep, sum, fan, plan and fail. Replace it with your own agent.
  agent:
    <<: *node
    command: [agent, "taskquorum.demo.basic:agent", --slots, "8", --capability, basic=1]
    environment: *clients
    stop_grace_period: 45s # An agent waits 30 s for its running tasks, and then hands them back.
    healthcheck: {disable: true}

  prometheus:
    profiles: [prometheus]
    image: prom/prometheus:v3.5.0
    command: [--config.file=/etc/prometheus/prometheus.yaml]
    ports: ["${BIND:-127.0.0.1}:9090:9090"]
    volumes: ["./monitoring:/etc/prometheus:ro", "prometheus:/prometheus"]

  postgres:
    profiles: [postgres]
    image: postgres:17
    environment: {POSTGRES_USER: taskquorum, POSTGRES_PASSWORD: taskquorum}
    ports: ["${BIND:-127.0.0.1}:5432:5432"]
    volumes: ["postgres:/var/lib/postgresql/data"]
  mirror:
    <<: *node
    profiles: [postgres]
    command: [mirror]
    environment: {<<: *clients, TASKQUORUM_DSN: "postgresql://taskquorum:taskquorum@postgres/taskquorum"}
    healthcheck: {disable: true}

volumes: {node-1: {}, node-2: {}, node-3: {}, prometheus: {}, postgres: {}}
