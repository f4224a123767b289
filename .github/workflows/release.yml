# Builds the directory to publish. Requires the variable RELEASE_URL and the secret RELEASE_KEY: see docs/development/releasing.md.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  release:
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install -y protobuf-compiler crossbuild-essential-arm64 crossbuild-essential-armhf qemu-user mmdebstrap patchelf zstd rpm libdeflate-tools
          rustup target add aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf
          rustup component add llvm-tools
          cargo fetch --locked
          cargo fetch --locked --manifest-path src/node/shim/Cargo.toml
      - name: Build
        # A missing tool fails the release, instead of leaving out an architecture or the profile.
        run: SKIFF_BUILD_UNTRAINED=false ./release.sh --arch x86_64 --arch aarch64 --arch armv7 --out target/unsigned
      # A step of its own, so that build scripts do not run with the key in their environment.
      - name: Bundle and sign
        env:
          RELEASE_URL: ${{ vars.RELEASE_URL }}
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          # A release fails rather than take its users back to containerd 1.
          SKIFF_RUNTIME_SUITE: forky
        run: |
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          printf '%s\n' "${RELEASE_KEY:?}" >"$key"
          options=()
          for arch in x86_64 aarch64 armv7; do
            tools/runtime-root.sh "$arch" "target/root-$arch"
            options+=(--runtime "$arch=target/root-$arch" --binary "$arch=$(echo target/unsigned/v*/"skiff-$arch")")
            options+=(--shim "$arch=$(echo target/unsigned/v*/"skiff-shim-$arch")")
            for profile in target/unsigned/v*/"skiff-$arch.profdata"; do [ ! -f "$profile" ] || options+=(--profile "$arch=$profile"); done
          done
          ./release.sh --url "${RELEASE_URL:?}" --key "$key" "${options[@]}"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
