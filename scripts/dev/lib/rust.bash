# shellcheck shell=bash disable=SC2154 # phases.bash sets $target
# Builds and runs the Rust tests. Sourced from the root of the checkout, after needs.sh and phases.bash.
# Every command names the whole workspace: cargo then gives each dependency the same features, and compiles it once.

# Tests that are told the program do not build one of their own.
if [[ -n ${HOLDFAST_SCALE:-} ]]; then
  # Time bounds are promises of the optimised program, alone on its machine.
  profile=dist threads=1
  export HOLDFAST_BINARY=${HOLDFAST_BINARY:-$target/dist/holdfast} NEXTEST_PROFILE=timed
else
  profile=dev threads=$(scripts/dev/lib/parallel-tests)
  export HOLDFAST_BINARY=${HOLDFAST_BINARY:-$target/debug/holdfast}
fi

# The quick tier tests the build of scripts/demo. The system tier measures memory, so it needs jemalloc, and it runs
# long enough to gain from an optimised node.
quick=(--no-default-features)
optimised=(--config profile.dev.package.holdfast-node.opt-level=2)
system=(--features holdfast-cluster-tests/system "${optimised[@]}")

# The unit tests of the node and the machine compile several times as fast without optimisation, so they have a separate
# call of cargo. The excluded crates have no unit tests.
library_tests=(--lib --exclude holdfast-sim --exclude holdfast-fuzz --exclude holdfast-cluster-tests "${quick[@]}")
unoptimised=(--config profile.dev.package.holdfast-machine.opt-level=0)
library_tests+=("${unoptimised[@]}")
other_tests=(--bin holdfast --test it "${system[@]}")

build_programs() { cargo build --locked --profile "$profile" --workspace --bins "${system[@]}" "$@"; }
build_tests() { cargo test --no-run --locked --profile "$profile" --workspace "$@"; }
build() {
  build_programs --test it --test cluster && build_tests "${library_tests[@]}" && build_tests "${other_tests[@]}"
}

# Builds the quick tier, and prints Cargo's messages about its executables. --tests leaves out the examples, which the
# lints compile. The machine's unit tests are built last, without optimisation. The command has no library, so naming it
# only gives the machine's dependencies their usual features.
list_quick_tests() {
  local test=(cargo test --no-run --locked --profile "$profile" --message-format=json-render-diagnostics "${quick[@]}")
  "${test[@]}" --workspace --exclude holdfast-machine --tests && "${test[@]}" --workspace --test it &&
    "${test[@]}" -p holdfast-machine -p holdfast-cli --lib "${unoptimised[@]}"
}

# Prints Cargo's messages about all executables of tests that run without the simulation. scripts/test --built reads them.
list_built_tests() {
  local json=(--quiet --message-format=json-render-diagnostics)
  build_tests "${json[@]}" "${library_tests[@]}" && build_tests "${json[@]}" "${other_tests[@]}" --test cluster
}

cargo_test() { RUST_TEST_THREADS=${RUST_TEST_THREADS:-$threads} checks cargo-test --workspace --profile "$profile" "$@"; }

# run_tests ARGUMENTS...: runs the tests that the arguments and the plan select.
run_tests() {
  local planned
  mapfile -t planned < <(awk '$1 != "python" { print $NF }' "$HOLDFAST_RUN/plan")
  [[ " $* " == *" -- "* ]] || set -- "$@" --
  set -- "$@" ${HOLDFAST_SCALE:+--include-ignored} ${planned:+--exact} "${planned[@]}"
  has_nextest || { cargo_test "$@"; return; }
  NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$threads} \
    checks nextest "${NEXTEST_PROFILE:-default}" --cargo-quiet --workspace --cargo-profile "$profile" "$@"
}

run_cluster_tests() { run_tests --test cluster "${system[@]}" "$@"; }

# All tests that start no cluster, with the seeded ones at their full size.
run_unit_tests() {
  local status=0
  local -x HOLDFAST_TIER=system
  run_tests "${library_tests[@]}" || status=$?
  run_tests "${other_tests[@]}" && return "$status"
}

# Always with debug assertions. Each test has two threads of its own.
run_simulation() {
  NEXTEST_TEST_THREADS=1 RUST_TEST_THREADS=1 profile=dev \
    run_tests --locked --features holdfast-sim/sim --test sim "${optimised[@]}"
}
