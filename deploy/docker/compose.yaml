# A Holdfast export as a volume, for `docker compose up` and `docker stack deploy`.
services:
  app:
    image: busybox
    command: [sh, -c, "while date >> /data/log; do sleep 1; done"]
    volumes:
      - type: volume
        source: data
        target: /data
        volume:
          nocopy: true             # copying the image's files and owners would need no_root_squash

volumes:
  data:
    driver: local
    driver_opts:
      type: nfs
      # Give the minor version: without it, Docker asks for 4.0, which is slower.
      o: addr=10.0.0.50,nfsvers=4.2,hard
      device: ":/data"
