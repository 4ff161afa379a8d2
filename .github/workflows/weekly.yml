# Runs what CI has no time for: each part of the full-size tests, and the fuzz targets.
# This file passes actionlint, but has not yet run on GitHub.
name: Weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm
    outputs:
      parts: ${{ steps.parts.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: List the parts
        id: parts
        shell: python3 {0}
        run: |
          import json, os, tomllib
          with open(".config/full-size.toml", "rb") as file, open(os.environ["GITHUB_OUTPUT"], "a") as output:
              print("names=" + json.dumps(list(tomllib.load(file)["parts"])), file=output)
      - name: Build the server and the previous release once for all parts
        run: |
          scripts/dev/old-binaries --build
          cargo build --locked --profile dist --package holdfast-cli
          install -D target/dist/holdfast target/server/holdfast
          tar -cf programs.tar target/server/holdfast target/releases/*/holdfast
      - uses: actions/upload-artifact@v7
        with:
          name: programs
          path: programs.tar
          retention-days: 3

  full-size:
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.prepare.outputs.parts) }}
    runs-on: ubuntu-24.04
    # The part `package` compiles the server twice more.
    timeout-minutes: 210
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes:
        - /dev:/dev
        # The disks of a site's machines are overlays, which cannot lie on the container's own overlay.
        - scratch:/tmp
    steps:
      - uses: actions/checkout@v7
        with:
          # Tests take the Python packages of the releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install what the parts need beyond the system tier
        run: |
          apt-get update -qq
          DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
            chromium debhelper etcd-client etcd-server faketime gcc-aarch64-linux-gnu libc6-dev-arm64-cross \
            mariadb-server mmdebstrap nginx qemu-user systemd-container
          rustup target add aarch64-unknown-linux-gnu
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest@0.9.143
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          name: programs
      - run: tar -xf programs.tar && rm programs.tar
      - run: HOLDFAST_BINARY=$PWD/target/server/holdfast scripts/dev/full-size "$PART"
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: part-${{ matrix.part }}
          path: |
            target/full-size
            target/runs

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The targets keep their files in /dev/shm.
      options: --init --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-fuzz
      - run: scripts/dev/fuzz
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: fuzz-findings
          path: fuzz/artifacts
