# From the root of the checkout: docker build -f docs/deploy/Dockerfile -t holdfast:0.14.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist -p holdfast-cli

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends curl && rm -rf /var/lib/apt/lists/* \
    && install -d -o 7480 -g 7480 -m 700 /data
COPY --from=build /src/target/dist/holdfast /usr/local/bin/holdfast
USER 7480:7480
# [::] is IPv4 and IPv6, or only IPv4 on a host without IPv6.
ENV HOLDFAST_DATA_DIR=/data HOLDFAST_CLIENT_ADDR=[::]:7480 HOLDFAST_PEER_ADDR=[::]:7481 HOME=/tmp container=oci
VOLUME /data
EXPOSE 7480 7481
# Not /readyz: restarting a node does not bring a lost quorum back.
HEALTHCHECK --start-period=60s CMD ["curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:7480/livez"]
ENTRYPOINT ["holdfast"]
CMD ["serve"]
