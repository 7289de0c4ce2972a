# The Debian package and the RPM of holdfast-aws; see packaging/nfpm.yaml in the root directory.
name: holdfast-aws
arch: ${ARCH}
version: ${VERSION}
version_schema: none
platform: linux
section: net
priority: optional
maintainer: ${MAINTAINER}
umask: 0o022
description: |-
  highly available NFS server - support for Amazon EC2
  Resource agents that move routes, private addresses and DNS records, a
  fence agent that stops instances, and a command that serves an EBS volume
  from an Auto Scaling group.
license: Apache-2.0
overrides:
  deb:
    depends: [holdfast]
    recommends: [e2fsprogs]
  rpm:
    depends: [holdfast, util-linux]
    recommends: [e2fsprogs]
rpm:
  buildhost: holdfast.invalid # keeps the build reproducible
deb:
  compression: gzip
contents:
  - {src: holdfast-aws, dst: /usr/bin/holdfast-aws, file_info: {mode: 0755}}
  - {src: ../bin/holdfast-aws, dst: /usr/sbin/fence_holdfast_aws, type: symlink}
  - {src: ../../../../bin/holdfast-aws, dst: /usr/lib/ocf/resource.d/holdfast/aws-route, type: symlink}
  - {src: ../../../../bin/holdfast-aws, dst: /usr/lib/ocf/resource.d/holdfast/aws-address, type: symlink}
  - {src: ../../../../bin/holdfast-aws, dst: /usr/lib/ocf/resource.d/holdfast/aws-route53, type: symlink}
  - {src: packaging/holdfast-aws.service, dst: /usr/lib/systemd/system/holdfast-aws.service, file_info: {mode: 0644}}
  - {src: packaging/no-metadata.conf, dst: /usr/lib/systemd/system/holdfast.service.d/no-metadata.conf, file_info: {mode: 0644}}
  - {src: ../packaging/copyright, dst: /usr/share/doc/holdfast-aws/copyright, packager: deb, file_info: {mode: 0644}}
  - {src: changelog.gz, dst: /usr/share/doc/holdfast-aws/changelog.gz, packager: deb, file_info: {mode: 0644}}
  - {src: man/*, dst: /usr/share/man/man8/, file_info: {mode: 0644}}
  - {src: completions/holdfast-aws, dst: /usr/share/bash-completion/completions/holdfast-aws, file_info: {mode: 0644}}
  - {src: completions/_holdfast-aws, dst: /usr/share/zsh/vendor-completions/_holdfast-aws, packager: deb, file_info: {mode: 0644}}
  - {src: completions/_holdfast-aws, dst: /usr/share/zsh/site-functions/_holdfast-aws, packager: rpm, file_info: {mode: 0644}}
  - {src: completions/holdfast-aws.fish, dst: /usr/share/fish/vendor_completions.d/holdfast-aws.fish, file_info: {mode: 0644}}
  - {src: ../LICENSE, dst: /usr/share/licenses/holdfast-aws/LICENSE, type: license, packager: rpm, file_info: {mode: 0644}}
  - {src: licenses.txt, dst: /usr/share/doc/holdfast-aws/licenses.txt, packager: deb, file_info: {mode: 0644}}
  - {src: licenses.txt, dst: /usr/share/licenses/holdfast-aws/licenses.txt, type: license, packager: rpm, file_info: {mode: 0644}}
  - {dst: /usr/lib/ocf/resource.d/holdfast, type: dir, packager: rpm, file_info: {mode: 0755}}
  - {dst: /usr/lib/systemd/system/holdfast.service.d, type: dir, packager: rpm, file_info: {mode: 0755}}
  - {dst: /usr/share/licenses/holdfast-aws, type: dir, packager: rpm, file_info: {mode: 0755}}
