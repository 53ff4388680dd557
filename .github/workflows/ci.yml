name: ci
on:
  push:
    branches: [main]
  pull_request:
  # For release.yml.
  workflow_call:
permissions:
  contents: read
# In a called workflow, these are the caller's name and event. So neither a push nor a trial run cancels the checks of a release.
concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The checks install packages of Debian, and make namespaces and mounts.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        # The upgrade checks build old releases from their commits.
        with: {persist-credentials: false, fetch-depth: 0}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-go@v6
        with: {go-version-file: clients/go/go.mod, cache: false}
      - uses: actions/setup-node@v5
        with: {node-version: 26}
      # For actionlint, Compose, cargo-deny and cargo-nextest.
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - run: .ci/run
