# Build from the root of the repository: docker build -f examples/deploy/Dockerfile -t raftyard .
# The default seccomp profile blocks io_uring. For full speed, run the container with the seccomp.json in this directory.
# See docs/server/deployment.md.
FROM rust:1.100-bookworm AS source
WORKDIR /source
COPY . .

# `--target ranges` builds the image for examples/kubernetes/ranges.yaml instead of the server's image.
FROM source AS build-ranges
RUN cargo build --release --locked -p raftyard-ranges-example --bin ranges

FROM debian:bookworm-slim AS ranges
COPY --from=build-ranges /source/target/release/ranges /usr/local/bin/ranges
USER 10001:10001
ENTRYPOINT ["ranges"]

FROM source AS build
RUN CARGO_PROFILE_RELEASE_LTO=thin cargo build --release --locked --bin raftyard

FROM debian:bookworm-slim
RUN install -d -o 10001 -g 10001 /data
COPY --from=build /source/target/release/raftyard /usr/local/bin/raftyard
USER 10001:10001
WORKDIR /data
VOLUME /data
ENV RAFTYARD_DATA_DIR=/data/node RAFTYARD_ADMIN=0.0.0.0:26379
# The client port, the replication port and the admin port.
EXPOSE 6379 16379 26379
HEALTHCHECK --interval=10s --start-period=10m CMD ["raftyard", "status"]
ENTRYPOINT ["raftyard"]
# The node starts only with a password, such as `docker run -e RAFTYARD_PASSWORD`.
CMD ["serve", "--listen", "0.0.0.0"]
