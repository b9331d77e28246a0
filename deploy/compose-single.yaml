# One server for development. Load the release image with "docker load -i cleat-VERSION-image.tar", then run
# "docker compose -f compose-single.yaml up --wait". It has no users, so its port is published only on loopback.
#
# Other services connect to nats://nats:4222, and wait for it with:
#   depends_on: { nats: { condition: service_healthy } }
services:
  nats:
    image: cleat:latest
    command: [-js]
    ports: ["127.0.0.1:4222:4222"]
    volumes: ["data:/data"]
    # The image has no shell or wget. If the server has --config or another monitoring port, give the probe the same flag.
    healthcheck:
      test: [CMD, cleat, server, --probe, health]
      interval: 2s
      timeout: 10s
      start_period: 1m

volumes: { data: {} }
