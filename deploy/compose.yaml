# Three servers on one machine. Load the release image with "docker load -i cleat-VERSION-image.tar", then run
# "docker compose up" in this directory. Clients connect to localhost:4222, 4223 or 4224.
# The console is at http://localhost:8222/console/.
# The cluster tolerates the loss of one container, but not of the machine. It has no users, so its ports are
# published only on loopback.
x-server: &server
  image: cleat:latest
  restart: unless-stopped
  configs: [cleat.conf]
  command: [--config, /cleat.conf]
  # A healthy server has caught up, so the next one may be restarted.
  healthcheck:
    test: [CMD, cleat, server, --config, /cleat.conf, --probe, health]
    interval: 5s
    timeout: 10s
    start_period: 1m

services:
  n1:
    <<: *server
    environment: { NAME: n1 }
    ports: ["127.0.0.1:4222:4222", "127.0.0.1:8222:8222"]
    volumes: ["n1:/data"]
  n2:
    <<: *server
    environment: { NAME: n2 }
    ports: ["127.0.0.1:4223:4222"]
    volumes: ["n2:/data"]
  n3:
    <<: *server
    environment: { NAME: n3 }
    ports: ["127.0.0.1:4224:4222"]
    volumes: ["n3:/data"]

volumes: { n1: {}, n2: {}, n3: {} }

configs:
  cleat.conf:
    content: |
      server_name: $$NAME
      listen: "0.0.0.0:4222"
      http: "0.0.0.0:8222"
      jetstream { store_dir: "/data" }
      kv {
        min_replicas: 3
        # New buckets can be rolled back by a day, record who wrote what, and drop old delete markers.
        buckets: [ { match: "*", retain: 24h, audit: true, compact_after: 24h } ]
        # A browser is outside the container, so the server would refuse it otherwise.
        console: true
      }
      cluster {
        name: compose
        listen: "0.0.0.0:6222"
        routes: [ "nats://n1:6222", "nats://n2:6222", "nats://n3:6222" ]
        no_advertise: true # Clients outside the Compose network cannot resolve container names.
      }
