# A claim, and two pods that write their names into one file. See docs/clouds/run-in-kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shared}
spec:
  replicas: 2
  selector: {matchLabels: {app: shared}}
  template:
    metadata:
      labels: {app: shared}
    spec:
      securityContext: {runAsUser: 1000, fsGroup: 2000}
      terminationGracePeriodSeconds: 1
      containers:
        - name: writer
          image: busybox:1.37
          workingDir: /data
          command: [sh, -c, 'until mkdir lock; do sleep 1; done; echo "hello from $HOSTNAME" >>file; rmdir lock; sleep 365d']
          readinessProbe: {exec: {command: [sh, -c, grep -q $HOSTNAME file]}, timeoutSeconds: 10}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: shared}}
