galaxy_info:
  author: Holdfast maintainers
  description: Installs, forms, upgrades and configures a Holdfast cluster
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []
