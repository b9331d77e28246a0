apiVersion: v1
kind: Pod
metadata: { name: saved }
spec:
  restartPolicy: Never
  securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
  volumes:
    - { name: data, persistentVolumeClaim: { claimName: CLAIM } }
  containers:
    - name: preview
      image: cleat:0.14.0
      command: [cleat, cluster, recover, --from=/data]
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts:
        - { name: data, mountPath: /data }
