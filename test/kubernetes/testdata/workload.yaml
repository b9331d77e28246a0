apiVersion: v1
kind: Pod
metadata: { name: workload }
spec:
  restartPolicy: Never
  volumes:
    - { name: login, secret: { secretName: cleat-prod-user-app } }
  containers:
    - name: workload
      image: cleat-test-tools:1
      imagePullPolicy: Never
      command: [kubernetes.test, -workload]
      resources: { requests: { cpu: 250m } } # Without a request, a busy node starves it, which looks like a pause.
      startupProbe: { tcpSocket: { port: 8080 }, periodSeconds: 2, failureThreshold: 150 }
      volumeMounts:
        - { name: login, mountPath: /etc/cleat }
