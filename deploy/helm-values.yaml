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
  # The server keeps within its memory limit; see docs/sizing.md. A CPU limit would delay heartbeats, so there is none.
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }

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
  # Restart the pods when the configuration changes, because a reload cannot apply every setting.
  configChecksumAnnotation: true
  merge:
    spec:
      # Two pods on one node would lose the quorum together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: nats
                  app.kubernetes.io/instance: { $tplYaml: "{{ .Release.Name | quote }}" }
      # The server runs as an unprivileged user, which must own the volume.
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532

# The chart's tests and shell use the nats tool, which works with cleat.
natsBox:
  enabled: true
