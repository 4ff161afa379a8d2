# Turns docs/deploy/holdfast-backup.service into the package's unit.
/^#/d
# Without endpoints, the backup uses those of its credential.
/HOLDFAST_ENDPOINTS/d
# The data directory has a credential after form, restore, recover and --new-admin. Otherwise, that of the seed is used.
# The unit always names a file, so that it never backs up another cluster at the default endpoint.
s|=/etc/holdfast/|=/var/lib/holdfast/|
s#/usr/local/bin/#/bin/sh -c '[ -e "$${HOLDFAST_CREDENTIAL:-/}" ] || HOLDFAST_CREDENTIAL=/etc/holdfast/admin.credential; exec "$$@"' sh /usr/bin/#
