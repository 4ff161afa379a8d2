# shellcheck shell=bash
# Builds and runs the Rust tests. Sourced from the root of the checkout.
# Every command names the whole workspace: cargo then gives each dependency the same features, and compiles it once.

# Time bounds are promises of the optimised program, alone on its machine.
if [[ -n ${HOLDFAST_SCALE:-} ]]; then
  profile=dist threads=1
  HOLDFAST_BINARY=$(realpath -m "${CARGO_TARGET_DIR:-target}/dist/holdfast")
  export HOLDFAST_BINARY NEXTEST_PROFILE=prove
else
  profile=dev threads=4
fi

has_nextest() { cargo nextest --version >/dev/null 2>&1; }

build_programs() { cargo build --locked --profile "$profile" --workspace --bins "$@"; }
build() { build_programs --tests; }

# run_tests ARGUMENTS...
run_tests() {
  if has_nextest; then
    cargo nextest run --cargo-quiet --cargo-profile "$profile" --workspace "$@"
  else
    RUST_TEST_THREADS=$threads cargo test --quiet --no-fail-fast --profile "$profile" --workspace "$@"
  fi
}

# All tests that start no cluster.
run_unit_tests() {
  if has_nextest; then run_tests --tests -E 'not binary(=cluster)'; else run_tests --lib --bin holdfast --test it; fi
}
