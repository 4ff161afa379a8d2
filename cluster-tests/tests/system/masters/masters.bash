# The functions of this folder's transcripts. Their masters compete for the change source "web".
declare -A pid
trap 'kill -KILL "${pid[@]}" 2>/dev/null' EXIT

# daemon MODE: logs its start and its signals to the file "log". After SIGTERM it ends at once (quick), when the file
# "enough" exists (slow), or never (deaf).
cat >daemon <<'SCRIPT'
#!/usr/bin/perl
sub note { open my $log, '>>', 'log' or die; print $log "$ENV{HOLDFAST_MASTER} @_\n" }
$SIG{$_} = sub { note $_[0]; $is_told = 1 if $_[0] eq 'TERM' } for qw(TERM HUP USR1 USR2 ALRM WINCH);
note 'starts';
select undef, undef, undef, 0.02 until !-e $0 or $is_told and ($ARGV[0] eq 'quick' or $ARGV[0] eq 'slow' && -e 'enough');
note 'ends';
SCRIPT
chmod +x daemon
: >log

# master NAME ARGUMENTS...: starts a master in the background, as the program $AS. Its messages go to the file NAME.
master() {
  ${AS:-holdfast} changesource claim web --as "$@" >"$1" 2>&1 &
  pid[$1]=$!
}

waits() { eventually "holdfast master show $1 | grep -q 'waits for.*web'"; }

# logged LINE: waits for a line of the log, and then shows and empties the log.
logged() { eventually "grep -qx '$1' log" && cat log && : >log; }

# ended NAME: waits for a master, and returns its exit code.
ended() {
  local process=${pid[$1]}
  unset "pid[$1]"
  wait "$process" 2>/dev/null
}

# stop NAME...: ends these masters in turn, and empties the log.
stop() {
  for name; do kill "${pid[$name]}"; ended "$name"; done
  : >log
}

page() { curl -sS --noproxy '*' "http://$NODE/" | sed 's/<[^>]*>//g'; }

# event FROM TO SECONDS: shows the kind of the status page's event for these masters, if it took at least that long.
event() {
  page |
    perl -nle "print qq(\$1, $3 s or more) if /([A-Z][a-z ]+): web went from $1 to $2\b(?:, ([\d.]+) (\w+))?/ && (\$3 eq 'ms' ? 0 : \$2) >= $3"
}
