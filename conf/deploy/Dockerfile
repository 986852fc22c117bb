# Build from the root of the repository: docker build -f conf/deploy/Dockerfile -t quorate .
# Add --target rocketmq for the image that replaces apache/rocketmq.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN conf/package/compile > executable && strip -o quorate "$(cat executable)"
RUN conf/package/licenses > THIRD-PARTY-LICENSES.txt

FROM debian:bookworm-slim AS runtime
# The Helm chart's scripts call the Kubernetes API. A bucket with HTTPS needs the root certificates.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl jq && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/quorate /usr/local/bin/quorate
COPY --from=build /src/LICENSE /src/THIRD-PARTY-LICENSES.txt /usr/share/doc/quorate/
# A published port arrives on the container's own address, also if the broker advertises 127.0.0.1.
ENV QUORATE_BIND_ADDRESS=0.0.0.0
RUN for name in mqadmin mqbroker mqnamesrv mqproxy; do ln -s quorate "/usr/local/bin/$name"; done

# The user, paths and commands of apache/rocketmq. Its volumes belong to another user than those of the default image below.
FROM runtime AS rocketmq
ENV ROCKETMQ_HOME=/home/rocketmq/rocketmq-5.5.0
ENV ROCKETMQ_VERSION=5.5.0
ENV QUORATE_GRPC_FOR_PROXY=true
COPY conf/package/bin/* conf/deploy/docker-entrypoint.sh $ROCKETMQ_HOME/bin/
COPY conf/broker.conf $ROCKETMQ_HOME/conf/
COPY conf/2m-2s-async/* $ROCKETMQ_HOME/conf/2m-2s-async/
COPY conf/2m-2s-sync/* $ROCKETMQ_HOME/conf/2m-2s-sync/
COPY conf/2m-noslave/* $ROCKETMQ_HOME/conf/2m-noslave/
# Compose files mount their configuration into the directory of the release that they were written for.
RUN for release in 4.5.0 4.5.1 4.5.2 4.6.0 4.6.1 4.7.0 4.7.1 4.8.0 $(seq -f 4.9.%g 0 8) \
        5.0.0 $(seq -f 5.1.%g 0 4) 5.2.0 $(seq -f 5.3.%g 0 4) 5.4.0 5.5.1; \
    do ln -s "$ROCKETMQ_HOME" "/home/rocketmq/rocketmq-$release"; done
RUN ln -s /usr/local/bin/quorate "$ROCKETMQ_HOME/bin/quorate" \
    && echo '{"rocketMQClusterName": "DefaultCluster"}' > "$ROCKETMQ_HOME/conf/rmq-proxy.json" \
    && mkdir /home/rocketmq/store /home/rocketmq/logs \
    && groupadd --gid 3000 rocketmq \
    && useradd --uid 3000 --gid 3000 --home-dir /home/rocketmq --no-create-home --shell /bin/bash rocketmq \
    && chown -hR rocketmq:rocketmq /home/rocketmq
# HOME comes from the account, so that root keeps its data in /root/store, as in apache/rocketmq.
USER 3000:3000
WORKDIR $ROCKETMQ_HOME/bin
EXPOSE 9876 10909 10911 10912
ENTRYPOINT ["/home/rocketmq/rocketmq-5.5.0/bin/docker-entrypoint.sh"]
CMD ["quorate"]

FROM runtime AS quorate
RUN useradd --uid 10001 --user-group --home-dir /var/lib/quorate --no-create-home --shell /usr/sbin/nologin quorate \
    && install -d -o quorate -g quorate /var/lib/quorate
USER 10001:10001
# The servers keep their data below $HOME.
ENV HOME=/var/lib/quorate
WORKDIR /var/lib/quorate
EXPOSE 8081 9876 10909 10911 10912 10913
CMD ["quorate", "--help"]
