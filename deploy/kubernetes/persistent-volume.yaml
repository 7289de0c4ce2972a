# A Holdfast export as a static PersistentVolume, and its claim. The nodes need mount.nfs.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: holdfast-data
spec:
  capacity:
    storage: 100Gi                 # only matches claims; the volume's `size` sets the limit
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: ""
  mountOptions: [nfsvers=4.2, hard]
  nfs:
    server: 10.0.0.50
    path: /data
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: holdfast-data
  resources:
    requests:
      storage: 100Gi
