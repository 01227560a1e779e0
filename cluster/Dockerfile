# From the top of the repository: docker build -f cluster/Dockerfile -t raftgate .
# The build image needs Rust and g++.
ARG BUILD_IMAGE=rust:1.95-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
# What --version shows: --build-arg BUILD_COMMIT=$(git rev-parse --short=8 HEAD)
ARG BUILD_COMMIT
RUN cargo build --locked -p raftgate --profile dist && install --strip target/dist/raftgate /raftgate

FROM ${BASE_IMAGE}
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /raftgate /usr/bin/raftgate
RUN install -d -o 10001 -g 10001 /var/lib/raftgate
USER 10001:10001
WORKDIR /var/lib/raftgate
VOLUME /var/lib/raftgate
ENTRYPOINT ["raftgate"]
CMD ["serve", "--config", "/etc/raftgate/node.toml"]
