name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
  # Runs the tests that the gate leaves out. Also, new vulnerabilities are published while the code stays the same.
  schedule:
    - cron: "17 4 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(github.event_name == 'schedule' && '[1, 2, 3, 4]' || '[1]') }}
    # The tests need Debian 12 and root, and create namespaces, cgroups and mounts. /tmp is a volume because overlayfs
    # cannot be stacked on the container's own, and /dev is the host's so that new loop devices appear.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g
      volumes:
        - /tmp
        - /dev:/dev
    env:
      COLLOID_CI_LOGS: /tmp/colloid-ci
      COLLOID_STRICT: 1
      COLLOID_EXPECTED_SKIP: cgroup v1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade tests build the released commits
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: github.event_name != 'schedule'
        run: .ci/run
      - if: github.event_name == 'schedule'
        run: make test-full SHARD=${{ matrix.shard }}/4 SHUFFLE=on RECORDS="$COLLOID_CI_LOGS"
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: logs-${{ matrix.shard }}
          path: /tmp/colloid-ci

  # Each night has seeds of its own. A failure prints the command that replays it.
  seeds:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make sim SEED="$(date +%Y%m%d)0000" COUNT=500

  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make vulncheck
