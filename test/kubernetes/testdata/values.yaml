# What the test's cluster needs: its nodes have the images already, and only its guests can mount.
image: {registry: docker.io/library, tag: dev}
csi:
  controller: {nodeSelector: {kind: server}}
  node: {nodeSelector: {kind: guest}}
admissionPolicy: {exemptNamespaces: [kube-system, holdfast, small, outside]}
