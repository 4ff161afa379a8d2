# A web server at the given address. It counts its reloads, and keeps its port for a moment after SIGTERM.
use strict;
use IO::Socket::INET;

sub end_with {
  open my $file, '>', shift or die $!;
  print $file $$;
  exit;
}

my $reloads = 0;
$SIG{PIPE} = 'IGNORE';
$SIG{HUP} = sub { $reloads++ };
$SIG{TERM} = sub { select undef, undef, undef, 0.2; end_with 'ended' };
my $server = IO::Socket::INET->new(LocalAddr => shift, Listen => 16, ReuseAddr => 1) or end_with 'cannot-bind';
while (1) {
  my $client = $server->accept or next;
  while (<$client>) { last if /^\r$/ }
  print $client "HTTP/1.0 200 OK\r\n\r\n$ENV{HOLDFAST_FENCE} $$ $reloads";
}
