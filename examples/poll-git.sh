#!/bin/sh
# Records each commit of a Git branch once, oldest first, in the state object commits/CHANGESOURCE.
# usage: holdfast changesource claim NAME --as MASTER --rejoin -- poll-git.sh [REPOSITORY [BRANCH]]
set -eu
object=commits/${HOLDFAST_CHANGESOURCE:?run this script under holdfast changesource claim}
fence=$HOLDFAST_CHANGESOURCE:$HOLDFAST_FENCE
repository=${1:-$HOLDFAST_CHANGESOURCE} branch=${2:-HEAD}

# Runs `holdfast state` until the cluster says yes (0) or no (1). Each call below is safe to repeat.
state() {
  until holdfast state "$@"; do
    case $? in
      1) return 1 ;;
      3 | 4 | 7) sleep 1 ;; # The cluster is away, or the outcome is unknown.
      *) exit 5 ;;          # Refused: most likely, another master owns the change source now.
    esac
  done
}

GIT_DIR=$(mktemp -d) && export GIT_DIR
trap 'rm -rf "$GIT_DIR"' EXIT
trap 'exit 143' INT TERM
git init --quiet --bare
last=$(state get "$object" last 2>/dev/null | tr -d '"')
while :; do
  if git fetch --quiet --no-tags --no-auto-gc -- "$repository" "+$branch:refs/polled"; then
    for commit in $(git rev-list --reverse --topo-order --ignore-missing refs/polled ${last:+"^$last"}); do
      # "No" means that an earlier attempt, or an earlier owner, has recorded this commit.
      if state create "$object" "$commit" "$HOLDFAST_FENCE" --fence "$fence" >/dev/null; then echo "recorded $commit"; fi
      if state set "$object" last "\"$commit\"" --fence "$fence" >/dev/null; then last=$commit; fi
    done
  fi
  sleep "${POLL_SECONDS:-1}" &
  wait # Unlike a plain sleep, this lets SIGTERM end the script at once.
done
