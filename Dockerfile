# One node in a container.
#
#   docker build -t coreslot --build-arg CORESLOT_COMMIT=$(git rev-parse HEAD) .
#   docker run -v coreslot:/data -p 127.0.0.1:6379:6379 coreslot
#
# Arguments after the image name are directives, a configuration file or a subcommand. Without a file or `--requirepass SECRET`,
# anyone who can reach the port has full access. Docker blocks io_uring by default, so the node uses epoll. To enable io_uring, add
# `--security-opt seccomp=tuning/seccomp.json`. For a cluster, see tuning/compose.yaml and docs/kubernetes.md.
FROM docker.io/library/rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libssl-dev pkg-config
WORKDIR /source
COPY . .
# Optional. The build context has no git history, so without it the node reports its commit as unknown.
ARG CORESLOT_COMMIT
RUN cargo build --release --locked

FROM docker.io/library/debian:bookworm-slim
RUN apt-get update && apt-get install --yes --no-install-recommends libssl3 rclone ca-certificates \
  && rm -rf /var/lib/apt/lists/* \
  && useradd --system --uid 999 --home-dir /data coreslot && install -d -o coreslot /data
COPY --from=build /source/target/release/coreslot /usr/local/bin/
COPY tuning/container/ /usr/local/bin/
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 999
WORKDIR /data
VOLUME /data
EXPOSE 6379 16379
HEALTHCHECK CMD ["coreslot-healthcheck"]
ENTRYPOINT ["coreslot-entrypoint"]
