# Runs each part of `.ci/nightly` in a job of its own, because a job ends after six hours. The script lists its parts, so a new
# part needs no change here.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: nightly-${{ github.ref }}
env:
  SIMULATED_HOURS: 50
  RUN_SECONDS: 600

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - id: list
        # Naming the shell turns on pipefail.
        shell: bash
        run: |
          parts=$(.ci/nightly --list "$SIMULATED_HOURS" | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 355
    # The checks install Debian packages, and create namespaces, mounts and control groups.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
    steps:
      - uses: actions/checkout@v5
        # The upgrade checks build old releases from their commits.
        with: {persist-credentials: false, fetch-depth: 0}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -q && apt-get install -qy iproute2 iptables jq python3-venv
      - run: rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl aarch64-apple-darwin
      # Firefox refuses to run as root in another user's home.
      - run: chown root "$HOME"
      - uses: actions/setup-node@v5
        with: {node-version: 26}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-go@v6
        with: {go-version-file: clients/go/go.mod, cache: false}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      # For cargo-deny and cargo-nextest.
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      # The script fails if no part matches.
      - run: .ci/nightly "$SIMULATED_HOURS" "$RUN_SECONDS" "^$PART\$"
        env:
          PART: ${{ matrix.part }}
          FETCH_ADVISORIES: 1
