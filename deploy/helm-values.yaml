# Values for running three cleat servers with the official NATS Helm chart:
#
#   kubectl create secret generic cleat-admin --from-literal password=$(openssl rand -hex 16)
#   helm repo add nats https://nats-io.github.io/k8s/helm/charts/
#   helm upgrade --install cleat nats/nats --values helm-values.yaml --set config.merge.kv.min_replicas=3 \
#     --set container.image.repository=registry.example.com/cleat --set container.image.tag=VERSION
#
# An existing release needs the Secret too, and its own values. Clients connect to nats://cleat-nats:4222.
# This file is for those who migrate from nats-server. It sets up neither TLS nor a backup; docs/kubernetes.md does.
#
# Scale down one server at a time, and stop if a command fails:
#
#   kubectl exec cleat-nats-0 -- cleat cluster remove cleat-nats-3 --force
#   kubectl exec cleat-nats-0 -- cleat cluster ok-to-stop cleat-nats-3 --for-good
#   helm upgrade cleat nats/nats --reuse-values --set config.cluster.replicas=3 --wait
#   kubectl exec cleat-nats-0 -- cleat cluster check && kubectl delete pvc cleat-nats-js-cleat-nats-3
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
  env:
    # The login of "kubectl exec POD -- cleat cluster ...". The password must not contain a single quote.
    NATS_USER: cleat-admin
    NATS_PASSWORD:
      valueFrom:
        secretKeyRef: { name: cleat-admin, key: password }
    # The server parses a variable's value, so it needs quotes. The chart sorts the variables, and this one must come later.
    SYSTEM_PASSWORD: "'$(NATS_PASSWORD)'"
    # The pod's DNS name, as in the chart's routes. Its address changes with every restart.
    ROUTE_ADDRESS:
      value:
        $tplYaml: >-
          $(POD_NAME).{{ .Values.headlessService.name }}
          {{- with .Values.config.cluster }}
          {{- if .routeURLs.useFQDN }}.{{ include "nats.namespace" $ }}.svc.{{ .routeURLs.k8sClusterDomain }}{{ end }}:{{ .port }}
          {{- end }}

config:
  cluster:
    enabled: true
    replicas: 3
    merge:
      advertise: << $ROUTE_ADDRESS >>
  jetstream:
    enabled: true
    fileStore:
      pvc:
        size: 10Gi
  # Adds the user cleat-admin to the system account. Other accounts and anonymous clients keep working. It is left out
  # where it could lock out a release's clients: with a system account, a single login, accounts without any user, an
  # operator or included files. Your own config.patch replaces this one. Point NATS_USER at your own system user then.
  patch:
    - $tplYamlSpread: |
        {{- $own := .Values.config.merge }}
        {{- $login := $own.authorization | default dict }}
        {{- $system := or $own.system_account $own.system $own.no_system_account $own.no_sys_acc (hasKey ($own.accounts | default dict) "$SYS") }}
        {{- $single := and $login (not $login.users) }}
        {{- $open := and $own.accounts (not (contains `"users"` (toJson $own))) }}
        {{- if or $system $single $open $own.operator (contains "$include" (toJson $own)) }}
        []
        {{- else }}
        {{- if not $own.accounts }}
        - { op: add, path: /accounts, value: {} }
        {{- end }}
        - op: add
          path: /accounts/$SYS
          value:
            users: [{ user: cleat-admin, password: << $SYSTEM_PASSWORD >> }]
        {{- end }}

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
