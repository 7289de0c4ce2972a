log: text
limits: [1]
data: {}
