# Makes the site's /etc/haproxy/haproxy.cfg: sed -f haproxy.sed haproxy.cfg

/^# Replace the addresses\|^# For a third master/d

# The masters leave the usual ports to the proxy.
s/\.example\.org:9989/:9990/
s/\.example\.org:8010/:8011/
s/master-a/ci-1/

# Each line of the second master is repeated for the third.
/^[^#]*\bb\b/ {
    s/master-b/ci-2/
    p
    s/ci-2/ci-3/
    s/\bb\b/c/g
}

$ a\
\
# Tells keepalived, or a load balancer, that this proxy works.\
frontend alive\
    bind :8009\
    mode http\
    timeout client 5s\
    monitor-uri /
