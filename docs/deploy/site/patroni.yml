# /etc/patroni/patroni.yml. The passwords are in passwords.yml beside it, and patroni.service sets
# the machine's name. Make each machine's certificate, for the user postgres alone, with:
# openssl req -x509 -newkey rsa:3072 -noenc -subj /CN=postgresql -keyout server.pem -out server.pem
# Make inner.pem in the same way, but only once, and copy it to each machine.
scope: buildbot

holdfast:
  credential: /etc/patroni/patroni.credential

restapi:
  listen: 0.0.0.0:8008
  certfile: /etc/patroni/inner.pem

# Members and patronictl send the API's password only to a holder of this certificate's key.
# Beside certfile, insecure only means that they do not compare the host name.
ctl:
  cacert: /etc/patroni/inner.pem
  certfile: /etc/patroni/inner.pem
  insecure: true

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/15/bin
  data_dir: /var/lib/postgresql/buildbot
  # Otherwise a new replica waits minutes before its copy begins.
  basebackup: {checkpoint: fast}
  use_unix_socket: true
  authentication:
    # Only pg_rewind uses the superuser over the network.
    superuser: {sslmode: require}
    # The login proves that the server knows the password, so nobody signs its certificate.
    replication: {sslmode: require, channel_binding: require}
  parameters:
    ssl: 'on'
    ssl_cert_file: /etc/patroni/server.pem
    ssl_key_file: /etc/patroni/server.pem
    unix_socket_directories: /run/postgresql
    # Otherwise the slot of a broken replica keeps the primary's log until the disk is full.
    max_slot_wal_keep_size: 4GB
  # If the machines are in several subnets, replace samenet with their range.
  pg_hba:
    - local all postgres peer
    - hostssl replication replicator samenet scram-sha-256
    - hostssl postgres postgres samenet scram-sha-256
    - hostssl buildbot buildbot samenet scram-sha-256

# Patroni reads this section once. Later, use patronictl edit-config.
bootstrap:
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  dcs:
    # The shortest ttl that Patroni allows.
    ttl: 20
    loop_wait: 2
    retry_timeout: 6
    # Each commit waits for one replica, and only that one can be promoted. Do not use the mode
    # quorum: after a power cut of all machines, it has promoted a replica that was behind.
    synchronous_mode: true
    synchronous_mode_strict: true
    # That replica has every confirmed commit. The lag also counts log that was never confirmed, so
    # with the default of 1 MiB, nobody follows a primary that dies during a large write.
    maximum_lag_on_failover: 1000000000000000
    # While Holdfast is away, the primary stays as long as it reaches both replicas.
    failsafe_mode: true
    postgresql:
      # A former primary becomes a replica by itself.
      use_pg_rewind: true
      parameters:
        # Commits wait this long for a dead replica, before the other one takes its place.
        wal_sender_timeout: 5s
        # A replica that is further behind needs patronictl reinit.
        wal_keep_size: 4GB
        # End the connections of a dead machine.
        tcp_keepalives_idle: 10
        tcp_keepalives_interval: 2
        tcp_keepalives_count: 3
