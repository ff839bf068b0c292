# PostgreSQL with a failover that loses no commit, for Patroni 3.0 or newer. It becomes /etc/patroni/config.yml.
# docs/operate/cluster.md fills in the words between @ signs for each server.

scope: queen
name: "@NAME@"

etcd3:
  hosts: 10.0.0.4:2379,10.0.0.5:2379,10.0.0.6:2379
  protocol: https
  cacert: /etc/patroni/ca.pem
  cert: /etc/patroni/cert.pem
  key: /etc/patroni/key.pem

restapi:
  listen: "@ADDRESS@:8008"
  connect_address: "@ADDRESS@:8008"
  cafile: /etc/patroni/ca.pem
  certfile: /etc/patroni/cert.pem
  keyfile: /etc/patroni/key.pem
  # A request that changes something needs a certificate.
  verify_client: optional

ctl:
  cacert: /etc/patroni/ca.pem
  certfile: /etc/patroni/cert.pem
  keyfile: /etc/patroni/key.pem

bootstrap:
  # Only the cluster's first start reads this section. Later, use `patronictl edit-config`.
  dcs:
    # Each commit waits for a standby, and only that standby is promoted automatically.
    synchronous_mode: true
    # Commits also wait while there is no standby. Otherwise they would be confirmed with one copy.
    synchronous_mode_strict: true
    # In seconds. A lost server is replaced after `ttl`.
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    postgresql:
      use_pg_rewind: true
      parameters:
        # Each broker needs 29.
        max_connections: 200
        backend_flush_after: 256kB
        # A standby that has missed more than this needs `patronictl reinit`.
        wal_keep_size: 4GB
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums

postgresql:
  listen: "@ADDRESS@:5432"
  connect_address: "@ADDRESS@:5432"
  # Debian 12 has version 15.
  bin_dir: /usr/lib/postgresql/15/bin
  data_dir: /var/lib/postgresql/queen
  pgpass: /var/lib/postgresql/queen.pgpass
  authentication:
    superuser:
      username: postgres
      password: "@SUPERUSER_PASSWORD@"
      sslmode: verify-ca
      sslrootcert: /etc/patroni/ca.pem
    replication:
      username: replicator
      password: "@REPLICATOR_PASSWORD@"
      sslmode: verify-ca
      sslrootcert: /etc/patroni/ca.pem
  parameters:
    password_encryption: scram-sha-256
    ssl: "on"
    ssl_cert_file: /etc/patroni/cert.pem
    ssl_key_file: /etc/patroni/key.pem
  pg_hba:
    - local all postgres peer
    - hostssl all queen,postgres 10.0.0.0/24 scram-sha-256
    - hostssl replication replicator 10.0.0.0/24 scram-sha-256
