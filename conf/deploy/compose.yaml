# A Raft group of three brokers, two name servers, and a gateway for clients on the host.
#
#   docker build -f conf/deploy/Dockerfile -t quorate .
#   docker compose -f conf/deploy/compose.yaml up --wait
#
# Clients on the host use 127.0.0.1:9876, or 127.0.0.1:8081 for gRPC.
# Clients in the Compose network use namesrv0:9876;namesrv1:9876.
name: quorate

x-server: &server
  image: quorate
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  environment:
    NAMESRV_ADDR: namesrv0:9876;namesrv1:9876

x-namesrv: &namesrv
  <<: *server
  command: [mqnamesrv]
  healthcheck:
    test: [CMD, mqadmin, getNamesrvConfig, -n, "127.0.0.1:9876"]
    interval: 10s

x-broker: &broker
  <<: *server
  entrypoint:
    - mqbroker
    - brokerName=broker-a
    - grpcServerPort=8081
    - enableDLegerCommitLog=true
    - dLegerGroup=broker-a
    - dLegerPeers=n0-broker0:10913;n1-broker1:10913;n2-broker2:10913
  # A leader transfers leadership, then serves old routes for up to 32 s.
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, mqadmin, raftStatus, -b, "127.0.0.1:10911"]
    interval: 10s
    start_period: 5m

services:
  namesrv0:
    <<: *namesrv
    volumes: ["namesrv0:/var/lib/quorate"]

  namesrv1:
    <<: *namesrv
    volumes: ["namesrv1:/var/lib/quorate"]

  broker0:
    <<: *broker
    command: [brokerIP1=broker0, dLegerSelfId=n0]
    volumes: ["broker0:/var/lib/quorate"]

  broker1:
    <<: *broker
    command: [brokerIP1=broker1, dLegerSelfId=n1]
    volumes: ["broker1:/var/lib/quorate"]

  broker2:
    <<: *broker
    command: [brokerIP1=broker2, dLegerSelfId=n2]
    volumes: ["broker2:/var/lib/quorate"]

  gateway:
    <<: *server
    command:
      - quorate
      - gateway
      - --namesrvAddr=namesrv0:9876;namesrv1:9876
      - --listen=0.0.0.0:9876
      - --grpc-port=8081
      - --ports=9878-9941
      - --advertise=127.0.0.1:9876
    ports: ["127.0.0.1:9876-9941:9876-9941", "127.0.0.1:8081:8081"]
    # This check makes `up --wait` return when the whole group is healthy.
    healthcheck:
      test: [CMD, mqadmin, health, -g, broker-a]
      interval: 10s
      start_period: 5m

volumes:
  namesrv0:
  namesrv1:
  broker0:
  broker1:
  broker2:
