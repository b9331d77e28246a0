# Values for running three cleat servers with the official NATS Helm chart:
#
#   helm repo add nats https://nats-io.github.io/k8s/helm/charts/
#   helm install cleat nats/nats --values helm-values.yaml
#
# Push the release image to a registry that your cluster can reach, and name it here.
container:
  image:
    repository: cleat
    tag: latest

config:
  cluster:
    enabled: true
    replicas: 3
  jetstream:
    enabled: true
    fileStore:
      pvc:
        size: 10Gi

podTemplate:
  # Restart the pods when the configuration changes. A server rejects a reload that changes its routes, as scaling does.
  configChecksumAnnotation: true
  # The server runs as an unprivileged user, which must own the volume.
  merge:
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532

# The chart's tests and shell use the nats tool, which works with cleat.
natsBox:
  enabled: true
