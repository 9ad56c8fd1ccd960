name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

# The Linux jobs run as root in Debian containers, so that make can install the packages that the tests need.
env:
  # The checkout belongs to another user, and the tests read its history.
  GIT_CONFIG_COUNT: "1"
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
        tests: [interop, others] # each takes about half of the time
        include:
          - python: "3.15"
            etcd: "3.6.18" # the other jobs use the 3.5.1 of the interop extra
    env:
      RAFT_VECTORS: /tmp/raft-vectors
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases
      - name: Fetch etcd's raft vectors
        run: |
          git clone --quiet https://github.com/etcd-io/raft /tmp/raft
          git -C /tmp/raft checkout --quiet cdfbeed3149e
          mkdir "$RAFT_VECTORS"
          cp -R /tmp/raft/testdata "$RAFT_VECTORS/interaction"
          cp -R /tmp/raft/confchange/testdata "$RAFT_VECTORS/confchange"
          cp -R /tmp/raft/quorum/testdata "$RAFT_VECTORS/quorum"
      - name: Select the etcd to compare with
        if: matrix.etcd
        run: |
          make download-etcd RELEASE=${{ matrix.etcd }}
          echo "ETCD=$PWD/build/etcd-${{ matrix.etcd }}/etcd" >> "$GITHUB_ENV"
      - name: Select every test package and module except tests.interop
        if: matrix.tests == 'others'
        shell: bash
        run: |
          names=$(printf '%s\n' tests/*/__init__.py tests/test_*.py | sed 's,/__init__,,; s,\.py$,,; s,/,.,')
          echo "T=$(grep -vxF tests.interop <<< "$names" | xargs)" >> "$GITHUB_ENV"
      - name: Select tests.interop
        if: matrix.tests == 'interop'
        run: echo T=tests.interop >> "$GITHUB_ENV"
      - run: .ci/run

  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    container:
      image: python:3.14-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
      - run: make test SAMPLES=1

  macos:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.14"
      - run: make test SAMPLES=1

  # What a user gets from `pip install` on the newest Python. Any library's release can break it, so it blocks no change.
  unpinned:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: python:3.15-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
      - run: make test SAMPLES=1 CONSTRAINTS=

  docs:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: python:3.14-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make docs

  dist:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: python:3.14-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make dist
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist/

  test-long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        etcd: ["3.5.33", "3.6.18", "3.7.4"]
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      image: python:3.14-bookworm
      options: --init --privileged # the image tests create namespaces and mounts
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3 # make installs SeaweedFS and the Kubernetes tools with it
        with:
          init-shell: none
      - run: make download-etcd RELEASE=${{ matrix.etcd }}
      # Without the pins, so that a new release of a library is noticed within a week.
      - run: make test-long CONSTRAINTS= DEPRECATIONS_ARE_ERRORS=1 ETCD="$PWD/build/etcd-${{ matrix.etcd }}/etcd"
