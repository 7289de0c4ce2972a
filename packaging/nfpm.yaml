# The Debian package and the RPM. `./dev package` stages the build in a directory, sets the
# variables and runs nfpm there.
name: holdfast
arch: ${ARCH}
version: ${VERSION}
version_schema: none
platform: linux
section: net
priority: optional
maintainer: ${MAINTAINER}
umask: 0o022
description: |-
  highly available NFS server
  Every acknowledged write is on a majority of the nodes' disks. When the
  node that serves a volume dies, another takes over within a second at
  the same address. Clients keep their sessions, open files and locks.
  .
  This package contains the daemon, its command line and its systemd unit.
license: Apache-2.0
overrides:
  deb:
    depends:
      - systemd | systemd-standalone-sysusers
      - systemd | systemd-standalone-tmpfiles
    recommends: [systemd, nftables]
    suggests: [nfs-common, resource-agents]
    scripts:
      preinstall: packaging/scripts/preinst
      postinstall: packaging/scripts/postinst
      preremove: packaging/scripts/prerm
      postremove: packaging/scripts/postrm
  rpm:
    depends: [systemd, coreutils, grep]
    recommends: [nftables]
    suggests: [nfs-utils, resource-agents]
    scripts:
      postinstall: packaging/scriptlets/post
      preremove: packaging/scriptlets/preun
      postremove: packaging/scriptlets/postun
rpm:
  buildhost: holdfast.invalid # keeps the build reproducible
deb:
  compression: gzip # as in the RPM; nfpm's xz doubles the build time to save a tenth
contents:
  - {src: holdfast, dst: /usr/bin/holdfast, file_info: {mode: 0755}}
  - {src: packaging/holdfast.service, dst: /usr/lib/systemd/system/holdfast.service, file_info: {mode: 0644}}
  - {src: packaging/holdfast-groups.service, dst: /usr/lib/systemd/system/holdfast-groups.service, file_info: {mode: 0644}}
  - {src: packaging/holdfast-shutdown.service, dst: /usr/lib/systemd/system/holdfast-shutdown.service, file_info: {mode: 0644}}
  - {src: packaging/holdfast-drill@.service, dst: /usr/lib/systemd/system/holdfast-drill@.service, file_info: {mode: 0644}}
  - {src: packaging/holdfast-drill@.timer, dst: /usr/lib/systemd/system/holdfast-drill@.timer, file_info: {mode: 0644}}
  - {src: packaging/sysusers.d/holdfast.conf, dst: /usr/lib/sysusers.d/holdfast.conf, file_info: {mode: 0644}}
  - {src: packaging/tmpfiles.d/holdfast.conf, dst: /usr/lib/tmpfiles.d/holdfast.conf, file_info: {mode: 0644}}
  - {src: packaging/firewalld/*.xml, dst: /usr/lib/firewalld/services/, file_info: {mode: 0644}}
  # rpm leaves an edited file alone without asking. dpkg would ask, so the Debian package owns no file in
  # /etc, and postinst creates them on the first installation.
  - {src: holdfast.yaml, dst: /etc/holdfast/holdfast.yaml, type: config|noreplace, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/holdfast.env, dst: /etc/holdfast/holdfast.env, type: config|noreplace, packager: rpm, file_info: {mode: 0644}}
  - {src: holdfast.yaml, dst: /usr/share/holdfast/holdfast.yaml, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/holdfast.env, dst: /usr/share/holdfast/holdfast.env, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/copyright, dst: /usr/share/doc/holdfast/copyright, packager: deb, file_info: {mode: 0644}}
  - {src: changelog.gz, dst: /usr/share/doc/holdfast/changelog.gz, packager: deb, file_info: {mode: 0644}}
  - {src: CHANGELOG.md, dst: /usr/share/doc/holdfast/NEWS.md, file_info: {mode: 0644}}
  - {src: manual, dst: /usr/share/doc/holdfast/manual, type: tree}
  - {src: examples/*, dst: /usr/share/doc/holdfast/examples/, file_info: {mode: 0644}}
  - {src: packaging/lintian-overrides, dst: /usr/share/lintian/overrides/holdfast, packager: deb, file_info: {mode: 0644}}
  - {src: man/*, dst: /usr/share/man/man8/, file_info: {mode: 0644}}
  - {src: completions/holdfast, dst: /usr/share/bash-completion/completions/holdfast, file_info: {mode: 0644}}
  - {src: completions/_holdfast, dst: /usr/share/zsh/vendor-completions/_holdfast, packager: deb, file_info: {mode: 0644}}
  - {src: completions/holdfast.fish, dst: /usr/share/fish/vendor_completions.d/holdfast.fish, file_info: {mode: 0644}}
  - {src: completions/_holdfast, dst: /usr/share/zsh/site-functions/_holdfast, packager: rpm, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/licenses/holdfast/LICENSE, type: license, packager: rpm, file_info: {mode: 0644}}
  - {src: licenses.txt, dst: /usr/share/doc/holdfast/licenses.txt, packager: deb, file_info: {mode: 0644}}
  - {src: licenses.txt, dst: /usr/share/licenses/holdfast/licenses.txt, type: license, packager: rpm, file_info: {mode: 0644}}
  # rpm removes only the directories that a package lists.
  - {dst: /etc/holdfast, type: dir, file_info: {mode: 0755}}
  - {dst: /usr/share/doc/holdfast, type: dir, packager: rpm, file_info: {mode: 0755}}
  - {dst: /usr/share/doc/holdfast/examples, type: dir, packager: rpm, file_info: {mode: 0755}}
  - {dst: /usr/share/licenses/holdfast, type: dir, packager: rpm, file_info: {mode: 0755}}
