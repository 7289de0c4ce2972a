name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The tests install Debian packages, create network namespaces and boot user-mode Linux, which
    # keeps its memory in /dev/shm and executes from there.
    container: &container
      image: golang:1.26-bookworm
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=4g
    steps:
      - uses: actions/checkout@v4
      - name: Linters and tests
        shell: bash # with pipefail
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          .ci/run | tee "$RUNNER_TEMP/log"
          ! grep '^note: left out' "$RUNNER_TEMP/log" # this machine can run all tests
      - &upload
        name: Keep the state of failed lab tests
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ github.job }}-${{ strategy.job-index }}
          path: /var/tmp/holdfast-failures
          if-no-files-found: ignore

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        part: [long, race, clients, faults, groups, drbd, fencing, setups, switch, scale, soak, kernels,
          programs, virtualization, filesystems, docs, browser, packaging, release, deploy, aws, bench, kubernetes]
    runs-on: ubuntu-24.04
    timeout-minutes: 170 # the tests' own timeouts must come first, because they save the state
    container: *container
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the test of upgrades builds the commit of release 1.0
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          ./dev test-long ${{ matrix.part }}
      - *upload
