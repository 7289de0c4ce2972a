apiVersion: v2
name: holdfast
description: ReadWriteMany volumes that fail over in a second
version: 1.2.0
appVersion: 1.2.0
kubeVersion: ">=1.31.0-0"
keywords: [nfs, csi, storage, readwritemany]
