# A StorageClass for csi-driver-nfs, which gives each claim a directory in a Holdfast export.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
provisioner: nfs.csi.k8s.io
parameters:
  server: 10.0.0.50
  share: /data
  subDir: ${pvc.metadata.namespace}-${pvc.metadata.name}-${pv.metadata.name}
reclaimPolicy: Retain
volumeBindingMode: Immediate
mountOptions: [nfsvers=4.2, hard]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteMany]
  storageClassName: holdfast
  resources:
    requests:
      storage: 10Gi                # not enforced: all claims share the volume's `size`
