# shellcheck shell=bash
# Runs commands as named phases, and sums them up when the outermost script ends.
# Sourced from the root of the checkout.

# Debian keeps HAProxy and mkfs there.
PATH=$PATH:/usr/sbin:/sbin

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
checks() { "${PYTHON:-python3}" scripts/dev/lib/run_checks.py "$@"; }

if [[ -z ${HOLDFAST_RUN:-} ]]; then
  mkdir -p "$target/runs"
  HOLDFAST_RUN=$(mktemp -d "$target/runs/$(date +%F-%H%M%S)-XXX")
  export HOLDFAST_RUN HOLDFAST_SKIPS=$HOLDFAST_RUN/skips
  export HOLDFAST_PLAN=$HOLDFAST_RUN/plan HOLDFAST_RESULTS=$HOLDFAST_RUN/results
  touch "$HOLDFAST_RUN"/{phases,plan,inventory,results,skips,left-out}
  export HOLDFAST_SLOWNESS=${HOLDFAST_SLOWNESS:-$("${PYTHON:-python3}" scripts/dev/lib/slowness.py)}
  echo "this machine's slowness: $HOLDFAST_SLOWNESS"
  sum_up() { if [[ -s $HOLDFAST_RUN/phases ]]; then checks summary "$SECONDS" "$1"; else rm -r "$HOLDFAST_RUN"; fi; }
  trap 'sum_up $?' EXIT
  # Otherwise an interrupted run would be summed up as passed.
  trap 'exit 130' INT
  trap 'exit 143' TERM
fi

# phase NAME COMMAND...: runs the command, and notes its output, time, CPU time and status.
# The CPU time leaves out processes that nothing waits for, such as daemons.
# It succeeds even if the command fails, so that one run shows all failures: see all_passed.
phase() {
  # The command sees these variables in place of its own, so none may share a name with one of rust.bash.
  local name=$1 began=$SECONDS status=0 TIMEFORMAT='%3U %3S'
  shift
  echo "== $name"
  { time "$@" 2>&1 | tee -a "$HOLDFAST_RUN/$name.log" 2>&1; } 2>"$HOLDFAST_RUN/$name.cpu" || status=$?
  # Without the locale's decimal mark, these are milliseconds. The shell may have reported a signal before them.
  local user_ms kernel_ms
  read -r user_ms kernel_ms < <(tail -n 1 "$HOLDFAST_RUN/$name.cpu" | tr -cd '0-9 \n')
  local cpu=$(((10#$user_ms + 10#$kernel_ms) / 1000))
  printf '%s\t%s\t%s\t%s\n' "$name" $((SECONDS - began)) "$cpu" "$status" >>"$HOLDFAST_RUN/phases"
  # The summary repeats this, but a run that times out has no summary.
  echo "== $name took $((SECONDS - began)) s, and $cpu s of CPU"
}

# together FIRST SECOND: runs two functions at once. The output of the second follows that of the first.
together() {
  local output
  output=$(mktemp -p "$HOLDFAST_RUN")
  # A pipeline, because a job that is started with & ignores SIGINT, and so would all its children.
  "$2" >"$output" 2>&1 | "$1"
  cat "$output" && rm "$output"
}

# Whether no phase has failed so far.
all_passed() { ! cut -f4 "$HOLDFAST_RUN/phases" | grep -vx 0 >/dev/null; }

# passed NAME: whether that phase has passed.
passed() { grep -q "^$1"$'\t.*\t0$' "$HOLDFAST_RUN/phases"; }
