# The manual as a site. `./dev site` copies the pages to docs_dir in the repository's layout, so
# that the same links work here and there.
site_name: Holdfast
site_description: A highly available NFS server in one binary
docs_dir: !ENV HOLDFAST_SITE_SOURCE

theme:
  name: material
  font: false # the site loads nothing from other hosts
  features: [navigation.footer, navigation.top, search.highlight, search.suggest]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey}
extra_css: [docs/site.css]

plugins: [search]
hooks: [site_hooks.py]
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # as on GitHub

# A broken link, or a page that the navigation lacks, fails the build.
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
exclude_docs: "!.*" # pages link to some hidden files
not_in_nav: |
  /internal/
  /test/

nav:
  - Overview: README.md
  - Contents: docs/README.md
  - The guide:
      - docs/guide/tutorial.md
      - docs/guide/how-it-works.md
      - docs/guide/plan-a-cluster.md
      - docs/guide/install.md
      - docs/guide/manage-volumes.md
      - docs/guide/mount.md
      - docs/guide/use-snapshots.md
      - docs/guide/restore-a-file.md
      - docs/guide/back-up-and-restore.md
      - docs/guide/monitor.md
      - docs/guide/use-the-web-page.md
      - docs/guide/maintain-a-cluster.md
      - docs/guide/get-more-space.md
      - docs/guide/replace-a-dead-disk.md
      - docs/guide/replace-the-servers.md
      - docs/guide/respond-to-a-failure.md
      - docs/guide/symptoms.md
  - Further tasks:
      - docs/how-to/form-a-cluster.md
      - docs/how-to/use-hard-disks.md
      - docs/how-to/mount-on-the-nodes.md
      - docs/how-to/share-a-cluster.md
      - docs/how-to/speed-up-a-volume.md
      - docs/how-to/run-virtual-machines.md
      - docs/how-to/use-with-containers.md
      - docs/how-to/use-with-podman.md
      - docs/how-to/share-with-samba.md
      - docs/how-to/store-mail.md
      - docs/how-to/collect-metrics.md
      - docs/how-to/mirror-an-export.md
      - docs/how-to/manage-backups.md
      - docs/how-to/lock-snapshots.md
      - docs/how-to/clone-an-export.md
      - docs/how-to/verify-data.md
      - docs/how-to/run-a-drill.md
      - docs/how-to/secure-exports.md
      - docs/how-to/use-acls.md
      - docs/how-to/keep-an-audit-log.md
      - docs/how-to/encrypt-data-at-rest.md
      - docs/how-to/administer-remotely.md
      - docs/how-to/replace-the-keys.md
      - docs/how-to/troubleshoot.md
      - docs/how-to/recover.md
      - docs/how-to/move-to-another-network.md
  - Migration:
      - docs/migration/migrate-from-knfsd.md
      - docs/migration/migrate-an-nfs-server.md
  - Kubernetes and clouds:
      - docs/clouds/run-in-kubernetes.md
      - docs/clouds/helm-chart.md
      - docs/clouds/move-addresses-in-a-cloud.md
      - docs/clouds/use-a-load-balancer.md
      - docs/clouds/deploy.md
  - Failover groups:
      - docs/failover-groups/how-groups-work.md
      - docs/failover-groups/use-failover-groups.md
      - docs/failover-groups/group-resources.md
      - docs/failover-groups/set-up-fencing.md
      - docs/failover-groups/serve-a-movable-disk.md
      - docs/failover-groups/migrate-from-pacemaker.md
      - docs/failover-groups/drbd-heartbeat.md
      - docs/failover-groups/drbd-pacemaker.md
      - docs/failover-groups/shared-disk.md
      - docs/failover-groups/cloud-disk.md
      - docs/failover-groups/nas.md
  - Reference:
      - docs/reference/guarantees.md
      - docs/reference/limits.md
      - KNOWN_ISSUES.md
      - docs/reference/releases.md
      - CHANGELOG.md
      - docs/reference/configuration.md
      - docs/reference/exports.md
      - docs/reference/volumes.md
      - docs/reference/backups-and-mirrors.md
      - docs/reference/notifications.md
      - docs/reference/secrets.md
      - docs/reference/alerts.md
      - docs/reference/glossary.md
      - docs/reference/protocol.md
      - docs/reference/api.md
      - docs/reference/data-directory.md
  - Design and measurements:
      - docs/design/performance.md
      - docs/design/threat-model.md
      - docs/design/reliability.md
      - docs/design/qualification.md
      - docs/architecture.md
      - docs/design/design.md
      - docs/design/terms.md
      - docs/design/locks.md
      - docs/design/formats.md
      - docs/design/publish-a-release.md
      - CONTRIBUTING.md
      - SECURITY.md
