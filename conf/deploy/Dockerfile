# Build from the root of the repository: docker build -f conf/deploy/Dockerfile -t quorate .

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin quorate && strip target/release/quorate
RUN conf/package/licenses > THIRD-PARTY-LICENSES.txt

FROM debian:bookworm-slim
# The Helm chart's scripts call the Kubernetes API. A bucket with HTTPS needs the root certificates.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl jq && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/release/quorate /usr/local/bin/quorate
COPY --from=build /src/LICENSE /src/THIRD-PARTY-LICENSES.txt /usr/share/doc/quorate/
RUN for name in mqadmin mqbroker mqnamesrv; do ln -s quorate "/usr/local/bin/$name"; done
RUN useradd --uid 10001 --user-group --home-dir /var/lib/quorate --no-create-home --shell /usr/sbin/nologin quorate \
    && install -d -o quorate -g quorate /var/lib/quorate
USER 10001:10001
# The servers keep their data below $HOME.
ENV HOME=/var/lib/quorate
WORKDIR /var/lib/quorate
EXPOSE 8081 9876 10909 10911 10912 10913
CMD ["quorate", "--help"]
