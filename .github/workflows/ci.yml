name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The tests install Debian packages, create network namespaces and boot user-mode Linux, which
    # keeps its memory in /dev/shm and executes from there.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=4g
    steps:
      - uses: actions/checkout@v4
      - name: Linters and tests
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          .ci/run
