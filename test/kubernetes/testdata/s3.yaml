apiVersion: v1
kind: Service
metadata: { name: s3 }
spec:
  selector: { app: s3 }
  ports: [{ port: 8333 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: s3 }
data:
  s3.json: |
    {"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
      "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}
---
apiVersion: v1
kind: Pod
metadata: { name: s3, labels: { app: s3 } }
spec:
  terminationGracePeriodSeconds: 1
  enableServiceLinks: false # SeaweedFS would read S3_PORT.
  volumes:
    - { name: tmp, emptyDir: {} }
    - { name: config, configMap: { name: s3 } }
  containers:
    - name: s3
      image: cleat-test-tools:1
      imagePullPolicy: Never
      command: [weed, server, -dir=/tmp, -ip=127.0.0.1, -ip.bind=0.0.0.0, -master.telemetry=false, -master.volumeSizeLimitMB=256,
        -volume.max=32, -s3, -s3.config=/config/s3.json, -s3.port.iceberg=0]
      resources: { requests: { cpu: 100m } }
      startupProbe: { tcpSocket: { port: 8333 }, periodSeconds: 2, failureThreshold: 150 }
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
        - { name: config, mountPath: /config }
