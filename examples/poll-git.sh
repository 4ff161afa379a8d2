#!/bin/sh
# Records each commit of a Git branch once, oldest first, in the state object commits/CHANGESOURCE.
# Its writes carry the fence of the claim, so the cluster refuses those of an old owner.
# After ten failures in a row it exits, so that another master can try.
# usage: holdfast changesource claim NAME --as MASTER --rejoin -- poll-git.sh [REPOSITORY [BRANCH]]
set -eu
object=commits/${HOLDFAST_CHANGESOURCE:?run this script under holdfast changesource claim}
repository=${1:-$HOLDFAST_CHANGESOURCE} branch=${2:-HEAD} child='' tip='' failures=0
case $branch in HEAD | refs/*) ;; *) branch=refs/heads/$branch ;; esac # Git would prefer a tag of that name.

# Runs `holdfast state` until the cluster says yes (0) or no (1). Each call below is safe to repeat.
state() {
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    holdfast state "$@" && return
    case $? in
      1) return 1 ;;
      3 | 4 | 7) sleep 1 ;; # The cluster is away, or the outcome is unknown.
      *) exit 5 ;;          # Refused: most likely, another master owns the change source now.
    esac
  done
  exit 3 # The nodes may have been replaced, and only a new start learns of that.
}
set_last() { if state set "$object" last "\"$1\"" >/dev/null; then last=$1; fi; }
# A signal interrupts `wait`, but not a command in the foreground.
interruptible() { "$@" & child=$! code=0; wait "$child" || code=$?; child=''; return "$code"; }
# Without a terminal, neither Git nor ssh can ask for a password.
remote_git() { interruptible setsid timeout 600 git -c gc.autoDetach=false "$@"; }

GIT_DIR=$(mktemp -d)
export GIT_DIR GIT_TERMINAL_PROMPT=0
trap '[ -z "$child" ] || kill "$child" 2>/dev/null || :; wait; rm -rf "$GIT_DIR"' EXIT
trap 'trap "" HUP INT TERM; exit 143' HUP INT TERM
git init --quiet --bare
state get "$object" last >"$GIT_DIR/last" || echo "poll-git: starting at the first commit" >&2
last=$(tr -d '"' <"$GIT_DIR/last")
while :; do
  if [ -z "$tip" ] && remote_git ls-remote -- "$repository" >"$GIT_DIR/listed" && [ ! -s "$GIT_DIR/listed" ]; then
    failures=0 # The repository is empty.
  elif remote_git fetch --quiet --no-tags --update-shallow -- "$repository" "+$branch:refs/polled"; then
    failures=0 tip=$(git rev-parse refs/polled)
    commits=$(git rev-list --reverse --topo-order --ignore-missing "$tip" ${last:+"^$last"})
    for commit in $commits; do
      # "No" means that an earlier attempt, or an earlier owner, has recorded this commit.
      state create "$object" "$commit" "$HOLDFAST_FENCE" >/dev/null || continue
      echo "recorded $commit" && set_last "$commit"
    done
    [ "$tip" = "$last" ] || set_last "$tip"
  elif [ $((failures += 1)) -ge 10 ]; then
    echo "poll-git: ten fetches in a row have failed; giving up $HOLDFAST_CHANGESOURCE" >&2 && exit 1
  fi
  interruptible sleep "${POLL_SECONDS:-1}"
done
