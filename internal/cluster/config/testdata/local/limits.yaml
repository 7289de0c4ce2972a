limits: {connections: 0, inflight_bytes: 1MiB}
log_segment: 1MiB
cache: 8MiB
