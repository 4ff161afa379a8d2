# Makes the release files for a tag, and attaches them to a draft release.
# This file passes actionlint, but has not yet run on GitHub.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  files:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The server is compiled twice, for profile-guided optimisation.
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -qq && apt-get install -y -qq debhelper python3-venv
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # Its llvm-profdata always matches the compiler.
      - run: rustup component add llvm-tools
      - run: scripts/release target/files
      - name: Check that the packaged program has the tag's version, and works
        run: |
          tar -xf target/files/holdfast-*.tar.gz -C target
          install target/holdfast-*/holdfast /usr/local/bin
          test "$(holdfast --version)" = "holdfast ${GITHUB_REF_NAME#v}"
          holdfast demo
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/files/holdfast*
          if-no-files-found: error

  draft:
    needs: files
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: built
      - name: Attach the files to a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        # Both machines make the pure wheel, so one copy replaces the other.
        run: |
          mkdir files && cd files
          for machine in ../built/*; do cp "$machine"/* .; done
          sha256sum holdfast* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
