cluster: office
nodes:
  - name: a
    zone: rack1
  - name: b
