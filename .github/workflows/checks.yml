# Runs all acceptance checks, of which the workflow for pull requests runs those in chosen.txt.
name: acceptance checks
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The checks create namespaces, mount file systems and run containers. Loop devices appear only in the host's /dev.
      options: --privileged --init --volume /tmp --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build the previous release.
          fetch-depth: 0
      - uses: azure/setup-helm@v4
      - name: Install the tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends python3-venv
      - run: tests/run.sh checks
