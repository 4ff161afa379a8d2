# shellcheck shell=bash
# Builds and runs the Rust tests. Sourced from the root of the checkout, after phases.bash.
# Every command names the whole workspace: cargo then gives each dependency the same features, and compiles it once.

# Time bounds are promises of the optimised program, alone on its machine.
if [[ -n ${HOLDFAST_SCALE:-} ]]; then
  profile=dist
  HOLDFAST_BINARY=$(realpath -m "${CARGO_TARGET_DIR:-target}/dist/holdfast")
  export HOLDFAST_BINARY NEXTEST_PROFILE=prove
else
  profile=dev
fi

has_nextest() { cargo nextest --version >/dev/null 2>&1; }

# The unit tests of the node compile four times as fast without optimisation. A profile cannot treat them differently
# from the library, so they need a separate call of cargo. holdfast-sim has no unit tests, and would build that library.
library_tests=(--lib --exclude holdfast-sim --config profile.dev.package.holdfast-node.opt-level=0)
other_tests=(--bin holdfast --test it)

build_programs() { cargo build --locked --profile "$profile" --workspace --bins "$@"; }
build_tests() { cargo test --no-run --locked --profile "$profile" --workspace "$@"; }
build() {
  build_programs --test it --test cluster && build_tests "${library_tests[@]}" && build_tests "${other_tests[@]}"
}

# run_tests ARGUMENTS...: runs the tests that the arguments select, whatever the plan of the run says.
run_tests() {
  local runner=unit
  [[ " $* " != *" --test cluster "* ]] || runner=cluster
  checks run "$runner" "$profile" "$@"
}

run_cluster_tests() { checks run-planned cluster "$profile" --test cluster; }

# All tests that start no cluster.
run_unit_tests() {
  local status=0
  checks run-planned unit "$profile" "${library_tests[@]}" || status=$?
  checks run-planned unit "$profile" "${other_tests[@]}" && return "$status"
}

# Always with debug assertions. Each test has two threads of its own.
run_simulation() {
  NEXTEST_TEST_THREADS=1 RUST_TEST_THREADS=1 checks run-planned sim dev --features holdfast-sim/sim --test sim
}
