# The start of the script of each transcript.
set -o pipefail
umask 077
export LC_ALL=C TMPDIR=$PWD

# Shows only the first line of a command's stdout and of its stderr.
brief() {
  "$@" >"$STEPS/whole.out" 2>"$STEPS/whole.err"
  local code=$?
  sed 1q "$STEPS/whole.out"
  without_progress "$STEPS/whole.err" | sed -n 1p >&2
  return $code
}

# Runs a command with -o json, and shows the result on one line.
json() { "$@" -o json | paste -s -d ' ' | tr -s ' '; }

# Runs a script on a terminal. A slow machine adds a spinner, so filter the output.
terminal() { SHELL=$BASH script --quiet --return --command "$1" /dev/null | tr -d '\r'; }

# Repeats a script until it succeeds, and shows the stdout of that run.
eventually() {
  until eval "$1" >"$STEPS/try" 2>/dev/null; do sleep 0.1; done
  cat "$STEPS/try"
}

# first_lines COUNT COMMAND...: shows the first lines of a command that does not end by itself.
first_lines() (
  exec 3< <(exec "${@:2}" 2>/dev/null)
  head -"$1" <&3
  kill $!
)

# advice WORDS: runs the command that the last error has advised after these words and a colon.
advice() {
  local pattern="$1: (holdfast [^"$'\n'"]*)"
  [[ $last_error =~ $pattern ]] && eval "${BASH_REMATCH[1]}"
}

# record CODE TEXT: prints the command that has just ended, and its output.
record() {
  ((!$1)) || last_error=$(<"$STEPS/err")
  if (($1)); then printf '%s  # exit %s\n' "$2" "$1"; else printf '%s\n' "$2"; fi
  [[ ! -s $STEPS/out ]] || masked '|' <"$STEPS/out"
  [[ ! -s $STEPS/err ]] || without_progress "$STEPS/err" | masked '!'
}

# Drops the lines that depend on the speed of the machine: progress, and the log of a node.
without_progress() { sed -E '/^waiting for lock |\([0-9.]+ (s|min)[^)]*\)$|^[0-9-]{10}T/d' "$1"; }

# Masks paths, addresses, numbers and ids, and begins each line with a mark.
masked() {
  local name names="s,$(pwd -P),\$PWD,g"
  for name in NODE NODE_PEER FREE_A FREE_B FREE_C; do names+="${!name:+;s,${!name},\$$name,g}"; done
  sed -E -e "$names" -e "s/^/$1 /" -e '
    s/\b[0-9]{16}\b/ID/g
    s/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/UUID/g
    s/(checksum is|above have) [0-9a-f]{8}/\1 SUM/g
    s/\b(revision|fence|lease|id|pid|object|change source) [0-9]+/\1 N/g
    s/("([a-z_]*revision|fence|id|master_id)": ?"?)[0-9]+/\1N/g'
}
