# Build from the root of the repository: docker build -f examples/deploy/Dockerfile -t raftyard .
# The default seccomp profile blocks io_uring. For full speed, run the container with the seccomp.json in this directory.
# See docs/server/deployment.md.
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN CARGO_PROFILE_RELEASE_LTO=thin cargo build --release --locked --bin raftyard

FROM debian:bookworm-slim
RUN install -d -o 10001 -g 10001 /data
COPY --from=build /source/target/release/raftyard /usr/local/bin/raftyard
USER 10001:10001
WORKDIR /data
VOLUME /data
ENV RAFTYARD_DATA_DIR=/data/node RAFTYARD_ADMIN=0.0.0.0:26379
# The client port, the replication port and the admin port. Each additional core uses the next replication port.
EXPOSE 6379 16379 26379
HEALTHCHECK --interval=10s --start-period=10m CMD ["raftyard", "status"]
ENTRYPOINT ["raftyard"]
CMD ["serve", "--listen", "0.0.0.0"]
