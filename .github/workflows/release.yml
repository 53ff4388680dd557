# A tag such as v0.4.0 builds, tests and publishes a release: packaging/README.md. Started by hand, it only builds and tests.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, target: x86_64-unknown-linux-musl}
          - {runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl}
          - {runner: macos-15, target: aarch64-apple-darwin}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install 1.100 --profile minimal --target ${{ matrix.target }}
      - run: packaging/build ${{ matrix.target }}
      # The test of the empty root makes a user namespace.
      - if: runner.os == 'Linux'
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: packaging/test/packages.sh ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.target }}
          path: target/packages/quorate*

  # One job for each place, so that one that fails can be run again alone.
  publish:
    if: github.event_name == 'push'
    needs: [ci, build]
    strategy:
      fail-fast: false
      matrix:
        place: [github, pypi, npm, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions: {contents: write, packages: write, id-token: write}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {pattern: packages-*, path: artifacts}
      # One after the other, because each has the packages that are for all targets.
      - run: mkdir -p target/packages && for folder in artifacts/*; do cp "$folder"/* target/packages; done
      - run: packaging/release "$GITHUB_REF_NAME"

      - if: matrix.place == 'github'
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/release-files/notes.md target/release-files/github/*
        env:
          GH_TOKEN: ${{ github.token }}

      - if: matrix.place == 'pypi'
        uses: pypa/gh-action-pypi-publish@release/v1
        with: {packages-dir: target/release-files/pypi, skip-existing: true}

      # Trusted publishing needs npm 11.5.1, which Node.js 26 includes, and a package that names this repository.
      - if: matrix.place == 'npm'
        uses: actions/setup-node@v5
        with: {node-version: 26}
      - if: matrix.place == 'npm'
        working-directory: target/release-files/npm
        run: |
          tar -xzf quorate-*.tgz
          (cd package && npm pkg set repository.type=git "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git")
          tar -tzf quorate-*.tgz | tar -czf package.tgz --files-from -
          npm publish ./package.tgz

      - if: matrix.place == 'image'
        uses: docker/setup-qemu-action@v3
      - if: matrix.place == 'image'
        uses: docker/setup-buildx-action@v3
      - if: matrix.place == 'image'
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker buildx build --push --platform linux/amd64,linux/arm64 --build-context build=target/release-files/image \
            --tag "$image:${GITHUB_REF_NAME#v}" --tag "$image:latest" --file packaging/Containerfile packaging
        env:
          GH_TOKEN: ${{ github.token }}
