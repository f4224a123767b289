name: pull request
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, mount file systems and run containers, whose overlays need a real file system.
      options: --privileged --init --volume /tmp --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build the previous release.
          fetch-depth: 0
      - name: Install the tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends python3-venv fuse3
          rustup component add clippy rustfmt
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: azure/setup-helm@v4
      - run: .ci/run
  dependencies:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command-arguments: --config .ci/deny.toml
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          manifest-path: src/node/shim/Cargo.toml
          command-arguments: --config .ci/deny.toml
