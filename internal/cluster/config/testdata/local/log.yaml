log:
  format: jsn
  level: loud
