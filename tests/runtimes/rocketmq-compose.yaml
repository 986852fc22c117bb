# The usual Compose file for apache/rocketmq, with only the image changed.
name: rocketmq

services:
  namesrv:
    image: quorate-rocketmq
    command: sh mqnamesrv
    ports: ["9876:9876"]

  broker:
    image: quorate-rocketmq
    command: sh mqbroker -c ../conf/broker.conf
    environment: [NAMESRV_ADDR=namesrv:9876]
    depends_on: [namesrv]
    ports: ["10909:10909", "10911:10911", "10912:10912"]
    volumes:
      - store:/home/rocketmq/store
      - logs:/home/rocketmq/logs
      - ./broker.conf:/home/rocketmq/rocketmq-5.3.2/conf/broker.conf:ro

  proxy:
    image: quorate-rocketmq
    command: sh mqproxy
    environment: [NAMESRV_ADDR=namesrv:9876]
    depends_on: [namesrv, broker]
    ports: ["8080:8080", "8081:8081"]

volumes:
  store:
  logs:
