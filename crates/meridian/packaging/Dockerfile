# Build from the repository root:
#
#     docker build -f crates/meridian/packaging/Dockerfile -t meridian:0.1.4 .

FROM rust:1.100-trixie AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --locked -p meridian --profile dist --features compiled-merges \
    && install --strip target/dist/meridian /meridian

FROM debian:trixie-slim
# The rollout job of the Helm chart needs curl and jq.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl jq \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 meridian \
    && useradd --uid 10001 --gid meridian --home-dir /var/lib/meridian --no-create-home meridian \
    && install -d -o meridian -g meridian -m 750 /var/lib/meridian
COPY --from=build /meridian /usr/bin/meridian
COPY crates/meridian/packaging/container.toml /etc/meridian/meridian.toml

USER 10001:10001
WORKDIR /var/lib/meridian
VOLUME /var/lib/meridian
# Internode, RESP, REST and gRPC.
EXPOSE 5001 7001 8001 9001
ENTRYPOINT ["meridian"]
CMD ["server", "--config", "/etc/meridian/meridian.toml"]
