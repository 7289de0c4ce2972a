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
not_in_nav: /internal/

nav:
  - Overview: README.md
  - Contents: docs/README.md
  - Start here:
      - docs/guide/tutorial.md
      - docs/migration/migrate-from-knfsd.md
      - docs/guide/respond-to-a-failure.md
      - docs/guide/how-it-works.md
  - Build a cluster:
      - docs/guide/plan-a-cluster.md
      - docs/guide/install.md
      - docs/how-to/form-a-cluster.md
      - docs/clouds/deploy.md
      - docs/how-to/use-hard-disks.md
  - Serve files:
      - docs/guide/manage-volumes.md
      - docs/guide/mount.md
      - docs/how-to/mount-on-the-nodes.md
      - docs/how-to/share-a-cluster.md
  - Use it with:
      - docs/how-to/run-virtual-machines.md
      - docs/clouds/run-in-kubernetes.md
      - docs/how-to/use-with-containers.md
      - docs/how-to/use-with-podman.md
      - docs/how-to/share-with-samba.md
      - docs/how-to/store-mail.md
  - Run in a cloud:
      - docs/clouds/move-addresses-in-a-cloud.md
      - docs/clouds/use-a-load-balancer.md
      - docs/failover-groups/serve-a-movable-disk.md
  - Migrate:
      - docs/migration/migrate-an-nfs-server.md
      - docs/failover-groups/migrate-from-pacemaker.md
      - docs/failover-groups/drbd-heartbeat.md
      - docs/failover-groups/drbd-pacemaker.md
      - docs/failover-groups/shared-disk.md
      - docs/failover-groups/cloud-disk.md
      - docs/failover-groups/nas.md
  - Use your own storage:
      - docs/failover-groups/use-failover-groups.md
      - docs/failover-groups/set-up-fencing.md
  - Protect data:
      - docs/guide/use-snapshots.md
      - docs/guide/restore-a-file.md
      - docs/guide/back-up-and-restore.md
      - docs/how-to/change-a-backup-key.md
      - docs/how-to/mirror-an-export.md
      - docs/how-to/encrypt-data-at-rest.md
  - Control access:
      - docs/how-to/secure-exports.md
      - docs/how-to/use-acls.md
      - docs/how-to/keep-an-audit-log.md
      - docs/how-to/administer-remotely.md
  - Operate:
      - docs/guide/use-the-web-page.md
      - docs/guide/monitor.md
      - docs/guide/maintain-a-cluster.md
      - docs/how-to/run-a-drill.md
  - Replace something:
      - docs/guide/get-more-space.md
      - docs/guide/replace-a-dead-disk.md
      - docs/guide/replace-the-servers.md
      - docs/how-to/move-to-another-network.md
      - docs/how-to/replace-the-keys.md
  - Fix a problem:
      - docs/how-to/troubleshoot.md
      - docs/how-to/recover.md
      - docs/how-to/verify-data.md
  - Understand:
      - docs/reference/guarantees.md
      - docs/design/performance.md
      - docs/design/locks.md
      - docs/failover-groups/how-groups-work.md
      - docs/design/threat-model.md
      - docs/design/reliability.md
  - Reference:
      - docs/reference/configuration.md
      - docs/reference/volumes.md
      - docs/reference/exports.md
      - docs/reference/backups-and-mirrors.md
      - docs/failover-groups/group-resources.md
      - docs/reference/notifications.md
      - docs/reference/secrets.md
      - docs/clouds/helm-chart.md
      - docs/reference/alerts.md
      - docs/reference/limits.md
      - docs/reference/protocol.md
      - docs/reference/api.md
      - docs/reference/data-directory.md
      - docs/reference/glossary.md
  - Releases:
      - CHANGELOG.md
      - Known issues: KNOWN_ISSUES.md
      - docs/reference/releases.md
      - docs/design/qualification.md
      - SECURITY.md
  - Develop:
      - CONTRIBUTING.md
      - docs/architecture.md
      - docs/design/design.md
      - docs/design/formats.md
