# A closed cluster of three servers, and a worker: packaging/README.md.
name: quorate

x-image: &image
  image: quorate
  pull_policy: never

x-server: &server
  <<: *image
  command: [serve]
  restart: unless-stopped
  # More than drain_ms.
  stop_grace_period: 1m
  # A server refuses new jobs at 70 % of this. Without a limit, it counts the whole machine's memory.
  mem_limit: 1g
  depends_on:
    key: {condition: service_completed_successfully}

x-settings: &settings
  QUEUE_LISTEN: 0.0.0.0:8770
  QUEUE_PEER_LISTEN: 0.0.0.0:8771
  QUEUE_JOIN: n1:8771,n2:8771,n3:8771
  QUEUE_BOOTSTRAP_EXPECT: "3"
  # Also lets `docker compose exec n1 queue …` act as the operator.
  QUEUE_CLUSTER_KEY_FILE: /etc/quorate/cluster.key

services:
  # Builds the image, and makes the cluster key at the first start.
  key:
    <<: *image
    build: {context: .., dockerfile: packaging/Containerfile}
    entrypoint: [bash, -ec]
    command:
      - test -s /etc/quorate/cluster.key || queue keygen --cluster /etc/quorate/cluster.key
    healthcheck: {disable: true}
    volumes: ["key:/etc/quorate"]

  n1:
    <<: *server
    environment: {<<: *settings, QUEUE_NODE_ID: n1, QUEUE_PEER_ADVERTISE: "n1:8771"}
    ports: ["127.0.0.1:8770:8770"]
    volumes: ["n1:/var/lib/quorate", "key:/etc/quorate:ro"]
  n2:
    <<: *server
    environment: {<<: *settings, QUEUE_NODE_ID: n2, QUEUE_PEER_ADVERTISE: "n2:8771"}
    ports: ["127.0.0.1:8780:8770"]
    volumes: ["n2:/var/lib/quorate", "key:/etc/quorate:ro"]
  n3:
    <<: *server
    environment: {<<: *settings, QUEUE_NODE_ID: n3, QUEUE_PEER_ADVERTISE: "n3:8771"}
    ports: ["127.0.0.1:8790:8770"]
    volumes: ["n3:/var/lib/quorate", "key:/etc/quorate:ro"]

  # Makes the workers' access token at the first start, so that they never see the key. A new name for each try, because the
  # secret of an interrupted one is lost. It tries for two minutes, because a server that has started may not listen yet.
  token:
    <<: *image
    entrypoint: [bash, -ec]
    command:
      - |
        cd /var/lib/quorate
        test -s worker.token && exit
        until queue token create "worker-$$EPOCHSECONDS" --scope work --timeout 2m > new.token; do
          test $$SECONDS -lt 120
          sleep 1
        done
        mv new.token worker.token
    environment:
      QUEUE_ADDR: n1:8770,n2:8770,n3:8770
      QUEUE_CLUSTER_KEY_FILE: /etc/quorate/cluster.key
    healthcheck: {disable: true}
    volumes: ["token:/var/lib/quorate", "key:/etc/quorate:ro"]
    depends_on:
      n1: {condition: service_started}
      n2: {condition: service_started}
      n3: {condition: service_started}

  # Replace its image and the command after `--` with your own. This one returns each payload as its result.
  worker:
    <<: *image
    command: [worker, default, --, cat]
    # Collects the processes that commands leave behind.
    init: true
    environment:
      QUEUE_ADDR: n1:8770,n2:8770,n3:8770
      QUEUE_ACCESS_TOKEN_FILE: /etc/quorate/worker.token
    restart: unless-stopped
    # More than its --drain.
    stop_grace_period: 1m
    healthcheck: {disable: true}
    volumes: ["token:/etc/quorate:ro"]
    depends_on:
      token: {condition: service_completed_successfully}

volumes: {key: {}, token: {}, n1: {}, n2: {}, n3: {}}
