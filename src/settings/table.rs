//! The table of all settings: one row each, in the order in which `--help` shows them.

use super::{
    SettingError, Settings,
    env_file::oddity,
    kind::{Kind, field},
};

/// What applies when a setting is not set.
pub(super) enum Unset {
    /// This value, written as one would set it.
    Value(&'static str),
    /// A value that depends on the machine or on another setting, described in words.
    Derived(&'static str),
}

/// One setting.
pub(super) struct Setting {
    /// The environment variable.
    pub name: &'static str,
    /// Other variables for the same setting.
    pub aliases: &'static [&'static str],
    /// What applies when it is not set.
    pub unset: Unset,
    /// The unit of its number, or an empty string.
    pub unit: &'static str,
    /// What it does, in one sentence.
    pub meaning: &'static str,
    /// Its kind, with the field that it sets.
    pub kind: Kind,
}

/// A row without aliases and without a unit.
const fn setting(name: &'static str, unset: Unset, kind: Kind, meaning: &'static str) -> Setting {
    Setting { name, aliases: &[], unset, unit: "", meaning, kind }
}

impl Setting {
    const fn with_aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    const fn with_unit(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    /// Sets the setting's field from its variable, an alias, or the default.
    pub(super) fn read(
        &self,
        lookup: impl Fn(&str) -> Option<String>,
        settings: &mut Settings,
    ) -> Result<(), SettingError> {
        if let Unset::Value(text) = self.unset {
            let filled = self.kind.fill(settings, text);
            assert!(filled.is_some(), "{}: the default must be valid", self.name);
        }
        let mut first: Option<(&'static str, String)> = None;
        for name in std::iter::once(self.name).chain(self.aliases.iter().copied()) {
            let Some(value) = lookup(name).filter(|value| !value.is_empty() || self.kind.is_wrong_when_empty()) else {
                continue;
            };
            let shown = |value: &str| self.kind.shown(value);
            if let Some((set_by, earlier)) = &first {
                if *earlier != value {
                    let earlier = shown(earlier);
                    let value = shown(&value);
                    let expected = format!("unset or the same as {set_by} ({earlier:?})");
                    return Err(SettingError { name, value, expected });
                }
                continue;
            }
            let quantity = self.quantity(&value);
            let digits = quantity.as_ref().and_then(|read| read.as_ref().ok()).map(|read| read.value.to_string());
            if self.kind.fill(settings, digits.as_deref().unwrap_or(&value)).is_none() {
                let oddity = oddity(&value).map(|oddity| format!("; the value {oddity}"));
                let fault = oddity.or_else(|| self.kind.fault(&value).map(|fault| format!("; {fault}")));
                let fault = fault.or_else(|| match quantity? {
                    Ok(read) => Some(format!("; it is read as {} {}", read.value, self.unit).trim_end().to_owned()),
                    Err(error) => Some(format!("; {error}")),
                });
                let expected = self.kind.expected() + &fault.unwrap_or_default();
                let value = shown(&value);
                return Err(SettingError { name, value, expected });
            }
            first = Some((name, value));
        }
        Ok(())
    }

    /// The default, for people.
    pub(super) fn default_text(&self) -> &'static str {
        match self.unset {
            Unset::Value(text) | Unset::Derived(text) => text,
        }
    }
}

/// The variables whose values are never shown.
pub fn secret_names() -> impl Iterator<Item = &'static str> {
    let secrets = TABLE.iter().filter(|row| row.kind.is_secret());
    secrets.flat_map(|row| std::iter::once(row.name).chain(row.aliases.iter().copied()))
}

/// A row whose value is a whole number of `min..=max`.
macro_rules! integer {
    ($name:literal, $default:literal, $unit:literal, $min:literal..=$max:literal, $($path:ident).+, $meaning:literal) => {
        Setting {
            name: $name,
            aliases: &[],
            unset: Unset::Value($default),
            unit: $unit,
            meaning: $meaning,
            kind: Kind::Integer { min: $min, max: $max, field: field!($($path).+) },
        }
    };
}

/// Every setting. Ranges end where a value would be a mistake, not where the code would break: byte counts at 16 TiB,
/// times at days.
pub(super) const TABLE: &[Setting] = &[
    setting(
        "PORT",
        Unset::Value("6632"),
        Kind::Port(field!(listen.port)),
        "The port that clients connect to. 0 lets the kernel choose one, which is logged.",
    ),
    setting(
        "QUEEN_BIND_ADDR",
        Unset::Value("0.0.0.0"),
        Kind::Address(field!(listen.bind_addr)),
        "The address that the broker listens on.",
    )
    .with_aliases(&["HOST"]),
    setting(
        "QUEEN_UNIX_SOCKET",
        Unset::Derived("none"),
        Kind::Text(field!(listen.unix_socket)),
        "The path of a Unix socket that serves the same API as the port, without TLS. Everybody who can enter its \
         directory may connect.",
    ),
    setting(
        "QUEEN_TLS_CERT",
        Unset::Derived("none: plain HTTP"),
        Kind::PemFile(field!(listen.tls_certificate)),
        "A PEM file with the port's certificate chain. With this and the key, the port accepts only TLS. SIGHUP \
         reloads both.",
    ),
    setting(
        "QUEEN_TLS_KEY",
        Unset::Derived("none: plain HTTP"),
        Kind::PemFile(field!(listen.tls_key)),
        "A PEM file with the private key of that certificate.",
    ),
    setting(
        "QUEEN_TLS_CLIENT_CA",
        Unset::Derived("none"),
        Kind::PemFile(field!(listen.tls_client_ca)),
        "A PEM file with the CAs for client certificates, which HTTP clients may present instead of a token. It needs \
         `QUEEN_USERS`; SIGHUP reloads it.",
    ),
    integer!(
        "QUEEN_MAX_BODY_BYTES",
        "67108864",
        "bytes",
        1_024..=1_073_741_824,
        http.max_body_bytes,
        "The largest request body; a larger one gets 413 `payload_too_large`. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_HTTP_MAX_BUFFERED_BYTES",
        "268435456",
        "bytes",
        1_024..=17_592_186_044_416,
        http.max_buffered_bytes,
        "Memory for unanswered requests of all connections and protocols; beyond that, HTTP gets 503 `overloaded`. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_HTTP_MAX_UNSENT_BYTES",
        "268435456",
        "bytes",
        1_024..=17_592_186_044_416,
        http.max_unsent_bytes,
        "Memory for responses that clients have not read yet; beyond that, HTTP gets 503 `overloaded`, and leased \
         messages return to their queues. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_HTTP_MAX_ANSWER_BYTES",
        "16777216",
        "bytes",
        1_024..=1_073_741_824,
        http.max_answer_bytes,
        "The most payload bytes that one HTTP pop returns, or that a fetch returns from each partition. One message \
         may exceed it. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_HTTP_MIN_READ_RATE",
        "16384",
        "bytes/s",
        1..=1_073_741_824,
        http.min_read_rate,
        "How fast an HTTP client has to read a response, measured over QUEEN_HTTP_IDLE_TIMEOUT_MS; a slower one is \
         disconnected, and its leased messages return to their queues."
    ),
    setting(
        "QUEEN_HTTP_MAX_CONNECTIONS",
        Unset::Derived("from the open-file limit"),
        Kind::OptionalInteger { min: 1, max: 100_000_000, field: field!(http.max_connections) },
        "The limit on open connections, without Kafka's; further ones get 503 `overloaded`. The number is logged at \
         boot.",
    ),
    integer!(
        "QUEEN_HTTP_HEADER_TIMEOUT_MS",
        "10000",
        "ms",
        10..=3_600_000,
        http.header_timeout_ms,
        "How long a request may take to arrive, plus 1 ms per byte of its body; after that, 408 `request_timeout`."
    ),
    integer!(
        "QUEEN_HTTP_IDLE_TIMEOUT_MS",
        "75000",
        "ms",
        10..=86_400_000,
        http.idle_timeout_ms,
        "How long an HTTP connection may be idle. A waiting pop does not count as idle."
    ),
    integer!(
        "QUEEN_JSON_DEPTH_MAX",
        "128",
        "",
        1..=1_024,
        http.json_depth_max,
        "The deepest nesting of a payload over HTTP; a deeper one gets 400."
    ),
    integer!(
        "QUEEN_TIMERS_MAX",
        "10000000",
        "timers",
        0..=1_000_000_000_000,
        http.timers_max,
        "The maximum number of pending timers of a tenant; beyond that, 429 `timer_limit_exceeded`."
    ),
    integer!(
        "QUEEN_SLOW_THRESHOLD_US",
        "1000",
        "µs",
        100..=60_000_000,
        http.slow_threshold_us,
        "A request that takes this long may enter the list of `queen slow`. Long-poll time is excluded."
    ),
    setting(
        "QUEEN_TENANCY_HEADER",
        Unset::Value("false"),
        Kind::Boolean(field!(http.tenancy_header)),
        "Whether multi-tenancy is on. The credential names the tenant. For operators, or without authentication, the \
         header `x-queen-tenant` does, with a UUID.",
    ),
    setting(
        "QUEEN_ALLOWED_ORIGINS",
        Unset::Derived("none, except through a proxy"),
        Kind::Origins(field!(http.allowed_origins)),
        "The browser origins that may use the broker and get CORS headers, such as `https://app.example`, separated \
         by commas, or `none`, or `*`. Other sites get 403 `forbidden`, unless they send a bearer token.",
    ),
    setting(
        "QUEEN_ALLOWED_HOSTS",
        Unset::Derived("any"),
        Kind::Hosts(field!(http.allowed_hosts)),
        "The names that a request's `Host` may have, against DNS rebinding: `queen.example` or `*.queen.example`, separated by commas. IP addresses and `localhost` always pass.",
    ),
    setting(
        "QUEEN_DATA_CPUS",
        Unset::Derived("from the cores it may use"),
        Kind::Cpus(field!(cores.data)),
        "The cores that get a data shard each, such as `0-3,6`.",
    ),
    setting(
        "QUEEN_DATA_SHARDS",
        Unset::Derived("one for each of those cores, as far as the memory allows"),
        Kind::OptionalInteger { min: 1, max: 1024, field: field!(cores.shards) },
        "The number of data shards. Having more shards than cores is only useful in tests.",
    ),
    setting(
        "QUEEN_MESH_CPU",
        Unset::Derived("a core of its own with four or more cores, if two are not in QUEEN_DATA_CPUS"),
        Kind::Cpu(field!(cores.mesh)),
        "The core of the mesh role, which keeps track of the other brokers.",
    ),
    setting(
        "QUEEN_STORE_CPU",
        Unset::Derived("a core of its own with four or more cores, if two are not in QUEEN_DATA_CPUS"),
        Kind::Cpu(field!(cores.store)),
        "The core of the store role, which serves the durable queues.",
    ),
    setting(
        "QUEEN_SPIN_US",
        Unset::Derived("50, and up to 1000 under steady load; 0 below four cores, under a CPU quota, or on shared cores"),
        Kind::OptionalInteger { min: 0, max: 10_000, field: field!(cores.spin_us) },
        "How long an idle shard polls before it sleeps, which costs CPU time and reduces latency. Setting it turns \
         the automatic adjustment off.",
    )
    .with_unit("µs"),
    setting(
        "QUEEN_IO",
        Unset::Value("auto"),
        Kind::Driver(field!(cores.driver)),
        "The I/O backend for sockets: `io_uring`, `epoll`, or `auto`, which takes io_uring where it is allowed, and \
         otherwise epoll with a warning.",
    ),
    setting(
        "QUEEN_COUNT_IOWAIT",
        Unset::Value("false"),
        Kind::Boolean(field!(cores.counts_iowait)),
        "Whether idle shards on io_uring count as iowait, as they always do before Linux 6.15. On some machines that \
         keeps the CPU frequency higher.",
    ),
    setting(
        "QUEEN_DATA_DIR",
        Unset::Value("./queen-data"),
        Kind::Directory(field!(process.data_dir)),
        "Where messages and declarations are stored, unless PostgreSQL is configured. It is created when missing, and locked by one process even with PostgreSQL: each broker needs its own.",
    ),
    setting(
        "QUEEN_HEALTH_NEEDS_STORE",
        Unset::Value("false"),
        Kind::Boolean(field!(process.health_needs_store)),
        "Whether `/health` is 503 with the status `unhealthy` while the database cannot be used. Otherwise it is 200 with `degraded`.",
    ),
    integer!(
        "QUEEN_DRAIN_MS",
        "0",
        "ms",
        0..=3_600_000,
        process.drain_ms,
        "How long a broker keeps serving after SIGTERM, while `/readyz` already returns 503. Load balancers need this \
         time to notice."
    ),
    integer!(
        "QUEEN_SHUTDOWN_GRACE_MS",
        "10000",
        "ms",
        0..=3_600_000,
        process.shutdown_grace_ms,
        "How long a stop waits for requests in flight."
    ),
    setting(
        "DATABASE_URL",
        Unset::Derived("the file in the data directory"),
        Kind::PostgresUrl(field!(storage.url)),
        "The PostgreSQL that stores messages and declarations, as a URL or a list of libpq's parameters. Of several hosts, the one that can write is used. Its `sslmode` and `sslrootcert` override the settings below.",
    ),
    setting(
        "PG_HOST",
        Unset::Derived("the file in the data directory"),
        Kind::Text(field!(storage.host)),
        "The host of PostgreSQL, in place of a URL: a name, an address, or the directory of a unix-domain socket. The \
         next four settings apply only with it.",
    ),
    setting(
        "PG_PORT",
        Unset::Value("5432"),
        Kind::Port(field!(storage.port)),
        "PostgreSQL's port.",
    ),
    setting(
        "PG_USER",
        Unset::Derived("`postgres`"),
        Kind::Text(field!(storage.user)),
        "The user to connect as.",
    ),
    setting(
        "PG_PASSWORD",
        Unset::Derived("none"),
        Kind::Secret(field!(storage.password)),
        "The password; never shown.",
    ),
    setting(
        "PG_DATABASE",
        Unset::Derived("the same as the user"),
        Kind::Text(field!(storage.database)),
        "The database. The broker's tables are in the schema `queen`.",
    ),
    setting(
        "PG_SSLMODE",
        Unset::Value("prefer"),
        Kind::Encryption(field!(storage.ssl_mode)),
        "How connections are encrypted: disable, allow, prefer, require, verify-ca or verify-full.",
    ),
    setting(
        "PG_SSLROOTCERT",
        Unset::Derived("the system's"),
        Kind::PemFile(field!(storage.ssl_root_cert)),
        "A file of PEM certificates to trust, or `system`, which also means verify-full.",
    ),
    integer!(
        "DB_POOL_SIZE",
        "16",
        "connections",
        1..=1_000,
        storage.pool_size,
        "The limit on PostgreSQL connections for commits. The broker opens more for other work: see \
         `docs/operate/postgresql.md`."
    ),
    setting(
        "QUEEN_PG_PREPARE",
        Unset::Derived("detected for each connection"),
        Kind::OptionalBoolean(field!(storage.named_statements)),
        "Whether statements are prepared by name. Some transaction-mode poolers do not support that.",
    ),
    setting(
        "QUEEN_PG_REQUIRE_STANDBY",
        Unset::Value("false"),
        Kind::Boolean(field!(storage.requires_standby)),
        "Whether PostgreSQL counts as unavailable while its commits wait for no synchronous standby.",
    ),
    setting(
        "QUEEN_APPLY_SCHEMA",
        Unset::Value("true"),
        Kind::Boolean(field!(storage.apply_schema)),
        "Whether to create and migrate PostgreSQL's schema; false only checks its version.",
    ),
    setting(
        "QUEEN_STORE_FEATURES",
        Unset::Value("all"),
        Kind::Features(field!(storage.features)),
        "The features that a new store gets; a broker refuses a store with one that it does not know. Change an \
         existing store with PUT /api/v1/system/features.",
    ),
    setting(
        "QUEEN_ENCRYPTION_KEY",
        Unset::Derived("none"),
        Kind::Secret(field!(encryption.key)),
        "The key that encrypts the payloads of queues with `encryptionEnabled`, and the spool: 64 hex digits; never shown.",
    ),
    setting(
        "QUEEN_ENCRYPTION_KEY_PREVIOUS",
        Unset::Derived("none"),
        Kind::Secret(field!(encryption.previous)),
        "More such keys, separated by commas or line ends, that are only used for reading while the key is changed; never \
         shown.",
    ),
    setting(
        "QUEEN_ENCRYPTION_REQUIRED",
        Unset::Value("false"),
        Kind::Boolean(field!(encryption.is_required)),
        "Whether every durable queue gets `encryptionEnabled`, whatever clients say. The broker then does not start without a key.",
    ),
    setting(
        "FILE_BUFFER_DIR",
        Unset::Derived("`spool` in the data directory"),
        Kind::Text(field!(spool.directory)),
        "Where the spool keeps pushes that were answered `buffered`. It has to outlive the process, and each broker \
         needs its own.",
    ),
    integer!(
        "QUEEN_SPOOL_MAX_BYTES",
        "1073741824",
        "bytes",
        4096..=17_592_186_044_416,
        spool.max_bytes,
        "The size of the spool's files. A push that does not fit gets 503 `spool_full`."
    ),
    setting(
        "QUEEN_SPOOL_ON_MAINTENANCE",
        Unset::Value("true"),
        Kind::Boolean(field!(spool.on_maintenance)),
        "Whether durable HTTP pushes are spooled during push maintenance. Otherwise they get 503 `maintenance`.",
    ),
    setting(
        "QUEEN_SPOOL_ON_OUTAGE",
        Unset::Value("false"),
        Kind::Boolean(field!(spool.on_outage)),
        "Whether durable HTTP pushes are spooled while PostgreSQL is unavailable. Otherwise they get 503 `store_unavailable`, \
         and clients try another broker.",
    ),
    setting(
        "QUEEN_TIER_URL",
        Unset::Derived("none: no tiering"),
        Kind::Bucket(field!(tier.url)),
        "Where old bodies of durable messages move: `s3://bucket/prefix` or `file:///directory`. The bucket or directory has to exist. Packages have tiering; a build from source needs `--features tier`.",
    ),
    setting(
        "QUEEN_TIER_ENDPOINT",
        Unset::Derived("Amazon S3"),
        Kind::Endpoint(field!(tier.endpoint)),
        "The URL of an S3-compatible server, without the bucket.",
    ),
    setting(
        "QUEEN_TIER_VIRTUAL_HOSTED",
        Unset::Value("false"),
        Kind::Boolean(field!(tier.is_virtual_hosted)),
        "Whether requests go to `bucket.host/…` instead of `host/bucket/…`, as some servers demand. Amazon S3 gets the former anyway, unless the bucket's name has a dot.",
    ),
    setting(
        "QUEEN_TIER_REGION",
        Unset::Value("us-east-1"),
        Kind::Region(field!(tier.region)),
        "The region of the bucket.",
    ),
    setting(
        "QUEEN_TIER_ACCESS_KEY_ID",
        Unset::Derived("none"),
        Kind::AccessKey(field!(tier.access_key_id)),
        "The access key for the bucket.",
    ),
    setting(
        "QUEEN_TIER_SECRET_ACCESS_KEY",
        Unset::Derived("none"),
        Kind::AccessKey(field!(tier.secret_access_key)),
        "The secret of that key.",
    ),
    setting(
        "QUEEN_TIER_SESSION_TOKEN",
        Unset::Derived("none"),
        Kind::AccessKey(field!(tier.session_token)),
        "The token that comes with a temporary key.",
    ),
    setting(
        "QUEEN_TIER_CLOUD_CREDENTIALS",
        Unset::Value("false"),
        Kind::Boolean(field!(tier.has_cloud_credentials)),
        "Whether keys come from the `AWS_*` variables, the role of the pod or task, or the machine's metadata service \
         instead. Otherwise none of these is used.",
    ),
    setting(
        "QUEEN_TIER_MODE",
        Unset::Value("move"),
        Kind::TierMode(field!(tier.mode)),
        "Which way bodies move: `move` to the bucket, `recall` back, and `hold` neither. The broker reads from the bucket in every mode.",
    ),
    integer!(
        "QUEEN_TIER_AFTER_S",
        "86400",
        "s",
        1..=315_360_000,
        tier.after_s,
        "The age from which bodies move to the bucket. It may take twice as long, and very small ones may stay in the database."
    ),
    setting(
        "QUEEN_TIER_LOCAL_BYTES",
        Unset::Derived("no limit"),
        Kind::OptionalInteger { min: 1, max: 17_592_186_044_416, field: field!(tier.local_bytes) },
        "The local size above which the oldest bodies move whatever their age. Pushes are not refused above it.",
    )
    .with_unit("bytes"),
    integer!(
        "QUEEN_TIER_MIN_BYTES_PER_S",
        "8388608",
        "bytes/s",
        1_048_576..=17_592_186_044_416,
        tier.min_bytes_per_s,
        "Moving old bodies is throttled to this rate, or to 1.5 times the incoming rate if that is more, except above \
         125 % of the local limit. A higher rate adds latency for producers."
    ),
    integer!(
        "QUEEN_TIER_MEMORY_BYTES",
        "268435456",
        "bytes",
        4_194_304..=17_592_186_044_416,
        tier.memory_bytes,
        "Memory for uploads and for reads from the bucket. The object size is a sixteenth of it, from 1 to 64 MiB. \
         The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_TIER_DELETE_AFTER_S",
        "604800",
        "s",
        0..=315_360_000,
        tier.delete_after_s,
        "How long an object is kept after its last message is gone. A backup of the database that is older than this may name deleted objects."
    ),
    integer!(
        "QUEEN_TIER_ORPHAN_AFTER_S",
        "3600",
        "s",
        1..=315_360_000,
        tier.orphan_after_s,
        "How long an upload may stay unfinished before its object is given up."
    ),
    setting(
        "DEFAULT_SUBSCRIPTION_MODE",
        Unset::Value("new"),
        Kind::Subscription(field!(storage.subscription_mode)),
        "Where a new named consumer group of a durable queue starts if its first pop does not say: `all` is at the oldest message, `new` skips what is there already. The published clients expect `new`.",
    ),
    setting(
        "QUEEN_JOB_OPTIONS",
        Unset::Value("false"),
        Kind::Boolean(field!(storage.has_job_options)),
        "Whether the queue options `retryDelay`, `maxSize` and `priority` take effect for all queues, also those \
         without the option `jobOptions`. Use the same value on all brokers of a cluster.",
    ),
    integer!(
        "POP_WAIT_MAX_INTERVAL_MS",
        "1000",
        "ms",
        1..=3_600_000,
        storage.pop_wait_max_interval_ms,
        "The longest interval at which a waiting pop checks for messages that another broker has stored."
    ),
    integer!(
        "QUEEN_LOG_CACHE_BYTES",
        "268435456",
        "bytes",
        1_048_576..=17_592_186_044_416,
        storage.cache_bytes,
        "Memory for the newest durable messages, which are then popped without reading the database. Older ones that groups read take up half of it at most. It also sets how many queues, partitions and groups stay in memory. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_BODY_FILE_BYTES",
        "67108864",
        "bytes",
        65_536..=1_073_741_824,
        storage.files.file_bytes,
        "The size of the files in which the embedded store keeps its journal and large writes. Space is freed in \
         whole files, and none is made unless the disk has room for two files plus 32 MiB."
    ),
    integer!(
        "QUEEN_BODY_GROUP_BYTES",
        "32768",
        "bytes",
        0..=17_592_186_044_416,
        storage.files.group_bytes,
        "The size from which the embedded store puts a commit's messages into a file instead of the database, unless the commit goes to the journal. That takes a second sync, so raise it on a disk with slow syncs."
    ),
    integer!(
        "QUEEN_PG_BODY_GROUP_BYTES",
        "65536",
        "bytes",
        0..=17_592_186_044_416,
        storage.pg_body_group_bytes,
        "The size from which a commit's bodies of 1,536 bytes or more go into a body table on PostgreSQL. Others stay \
         inline, which is faster, but they pass through the WAL again when they are removed."
    ),
    setting(
        "QUEEN_ACCEPT_LOST_BODIES",
        Unset::Value("false"),
        Kind::Boolean(field!(storage.files.accepts_loss)),
        "Whether to start although files in the data directory's `bodies` are missing, or not all of the journal can be replayed. The messages of those files then count as damaged, and the journal's later commits are lost. One start with it is enough.",
    ),
    integer!(
        "RETENTION_INTERVAL_MS",
        "60000",
        "ms",
        100..=86_400_000,
        storage.retention_interval_ms,
        "How often durable messages past their retention are removed. Limits on size do not wait for it."
    ),
    integer!(
        "QUEEN_CACHE_REFRESH_INTERVAL_MS",
        "60000",
        "ms",
        100..=3_600_000,
        storage.cache_refresh_interval_ms,
        "How often PostgreSQL is checked for switches, grants and queue options that were set through other brokers."
    ),
    setting(
        "QUEEN_METRICS_SUM_LANES",
        Unset::Value("false"),
        Kind::Boolean(field!(http.sums_lane_metrics)),
        "Whether the metrics of the lanes between shards are summed by sender, without the label `to`.",
    ),
    integer!(
        "QUEEN_METRICS_QUEUES_MAX",
        "1000",
        "",
        0..=100_000,
        storage.metrics_queues_max,
        "The maximum number of queues, or pairs of a durable queue and a consumer group, that get their own series in \
         a metric. Backlogs and sizes of all others are summed up."
    ),
    integer!(
        "QUEEN_EPHEMERAL_MAX_BYTES",
        "268435456",
        "bytes",
        65_536..=17_592_186_044_416,
        ephemeral.max_bytes,
        "This broker's approximate memory limit for ephemeral messages, including bookkeeping; beyond that, 503 \
         `ephemeral_unavailable`. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_EPHEMERAL_QUEUE_MAX_BYTES",
        "16777216",
        "bytes",
        1..=17_592_186_044_416,
        ephemeral.queue_max_bytes,
        "Maximum and default of an ephemeral queue's `maxBytes`, counted in payload bytes. The default shrinks under a \
         small memory limit."
    ),
    integer!(
        "QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH",
        "10000",
        "messages",
        1..=1_000_000_000,
        ephemeral.queue_max_length,
        "Maximum and default of an ephemeral queue's `maxLength`."
    ),
    integer!(
        "QUEEN_EPHEMERAL_LEASE_S",
        "30",
        "s",
        1..=86_400,
        ephemeral.lease_s,
        "Default of an ephemeral queue's `leaseSeconds`."
    ),
    integer!(
        "QUEEN_EPHEMERAL_RETRY_LIMIT",
        "5",
        "attempts",
        1..=65_535,
        ephemeral.retry_limit,
        "Default of an ephemeral queue's `retryLimit`: a message whose last attempt is not acked is dropped."
    ),
    integer!(
        "QUEEN_EPHEMERAL_IMPLICIT_IDLE_S",
        "300",
        "s",
        1..=31_536_000,
        ephemeral.implicit_idle_s,
        "An undeclared ephemeral queue is removed once it has been empty and without pops for this long."
    ),
    integer!(
        "QUEEN_EPHEMERAL_GROUP_IDLE_S",
        "3600",
        "s",
        0..=31_536_000,
        ephemeral.group_idle_s,
        "An ephemeral consumer group without a lease is removed once it has not popped for this long; 0 keeps it."
    ),
    setting(
        "QUEEN_EPHEMERAL_KEEP_DECLARED_GROUPS",
        Unset::Value("false"),
        Kind::Boolean(field!(ephemeral.keep_declared_groups)),
        "Whether the consumer groups of declared queues are kept even when idle.",
    ),
    integer!(
        "QUEEN_EPHEMERAL_MEMBER_TTL_MS",
        "4000",
        "ms",
        100..=3_600_000,
        ephemeral.member_ttl_ms,
        "A broker that is silent for this long loses its ephemeral partitions to the others. A dead one loses them at once."
    ),
    integer!(
        "QUEEN_EPHEMERAL_MAX_QUEUES",
        "1000000",
        "queues",
        1..=1_000_000_000,
        ephemeral.max_queues,
        "The maximum number of ephemeral queues on this broker; beyond that, 429 `queue_limit`. Idle undeclared queues may be removed early to make room."
    ),
    integer!(
        "QUEEN_EPHEMERAL_MAX_PARTITIONS_PER_QUEUE",
        "100000",
        "partitions",
        1..=100_000_000,
        ephemeral.max_partitions_per_queue,
        "The maximum number of partitions of one ephemeral queue on this broker, or on each shard if it is `sharded`; beyond that, 429 `partition_limit`."
    ),
    integer!(
        "QUEEN_EPHEMERAL_MAX_GROUPS_PER_QUEUE",
        "1000",
        "groups",
        1..=65_535,
        ephemeral.max_groups_per_queue,
        "The maximum number of consumer groups of one ephemeral queue; beyond that, 429 `group_limit`."
    ),
    integer!(
        "QUEEN_EPHEMERAL_MAX_PARKED",
        "1000000",
        "pops",
        1..=1_000_000_000,
        ephemeral.max_parked,
        "The maximum number of HTTP pops, fetches, acquires and requests that wait on this broker, durable ones included; beyond \
         that, 429 `parked_limit`."
    ),
    integer!(
        "QUEEN_EPHEMERAL_RATE",
        "0",
        "messages/s",
        0..=1_000_000_000,
        ephemeral.rate,
        "How many ephemeral messages a tenant may push per second to this broker over HTTP. Further pushes get \
         429 `rate_limited`. 0 means no limit. If the tenant's grant has a rate, that applies instead of this and the burst."
    ),
    setting(
        "QUEEN_EPHEMERAL_BURST",
        Unset::Derived("twice the rate"),
        Kind::OptionalInteger { min: 1, max: 2_000_000_000, field: field!(ephemeral.burst) },
        "How many ephemeral messages a tenant may push at once. While all of that is unused, a larger push is accepted \
         too. Later ones are refused until the rate has caught up.",
    )
    .with_unit("messages"),
    setting(
        "QUEEN_EPHEMERAL_REQUIRE_GRANT",
        Unset::Derived("the same as QUEEN_TENANCY_HEADER"),
        Kind::OptionalBoolean(field!(ephemeral.require_grant)),
        "Whether a tenant needs a grant to use ephemeral queues; without one it gets 403 `feature_gated`. The default tenant and operators need none.",
    ),
    setting(
        "QUEEN_MESH_PEERS",
        Unset::Derived("none"),
        Kind::Peers(field!(mesh.peers)),
        "The other brokers of the cluster, separated by commas: hosts, or host:port if their mesh port differs. \
         Without any, the broker neither listens for peers nor dials them. The file may have one on each line, and \
         SIGHUP reloads it.",
    )
    .with_aliases(&["QUEEN_UDP_PEERS"]),
    setting(
        "QUEEN_MESH_PORT",
        Unset::Value("6633"),
        Kind::Port(field!(mesh.port)),
        "The port that peers connect to. Let only peers reach it.",
    )
    .with_aliases(&["QUEEN_UDP_NOTIFY_PORT"]),
    setting(
        "QUEEN_MESH_BIND_ADDR",
        Unset::Value("0.0.0.0"),
        Kind::Address(field!(mesh.bind_addr)),
        "The address that the broker listens on for peers.",
    ),
    setting(
        "QUEEN_MESH_ADVERTISE_HOST",
        Unset::Derived("the address that peers see"),
        Kind::Host(field!(mesh.advertise_host)),
        "The host at which peers reach this broker's HTTP port.",
    ),
    setting(
        "QUEEN_SERVER_ID",
        Unset::Derived("made once, stored in the data directory"),
        Kind::ServerId(field!(mesh.server_id)),
        "This broker's id in the cluster. It has to be unique, and the same after a restart.",
    ),
    setting(
        "QUEEN_SYNC_SECRET",
        Unset::Derived("none"),
        Kind::Secret(field!(mesh.secret)),
        "Set this to the same secret on all brokers, so that they can authenticate each other. Without it they do not \
         authenticate, and each serves only its own ephemeral queues. The broker never shows the secret. If you keep it in \
         a file, SIGHUP reloads the file.",
    ),
    setting(
        "QUEEN_SYNC_SECRET_PREVIOUS",
        Unset::Derived("none"),
        Kind::PreviousSecret(field!(mesh.previous_secret)),
        "While you rotate QUEEN_SYNC_SECRET, set this to the old secret, and the broker accepts both. It never \
         shows the secret. If you keep it in a file, SIGHUP reloads the file, which may be empty.",
    ),
    setting(
        "QUEEN_MESH_LEGACY_HELLO",
        Unset::Derived("true without QUEEN_SYNC_SECRET, else false"),
        Kind::OptionalBoolean(field!(mesh.legacy_hello)),
        "Whether to use and accept queen-engine's handshake, which is open to replay attacks. Such peers get \
         notifications, but do not become cluster members.",
    ),
    setting(
        "QUEEN_PEER_TLS_CA",
        Unset::Derived("the system's"),
        Kind::PemFile(field!(mesh.peer_tls_ca)),
        "A PEM file with the CAs to trust for peers whose HTTP port uses TLS, and for `wss://` Rembus links.",
    ),
    setting(
        "QUEEN_SYNC_ENABLED",
        Unset::Value("true"),
        Kind::Boolean(field!(mesh.enabled)),
        "Whether the broker listens for peers and dials them at all.",
    ),
    integer!(
        "QUEEN_SYNC_HEARTBEAT_MS",
        "1000",
        "ms",
        10..=60_000,
        mesh.heartbeat_ms,
        "How long a connection to a peer may be idle before a heartbeat is sent. At most 25 ms while calls have deadlines."
    ),
    integer!(
        "QUEEN_SYNC_DEAD_THRESHOLD_MS",
        "5000",
        "ms",
        100..=3_600_000,
        mesh.dead_threshold_ms,
        "After this time without a frame, a peer is shown as dead and its connection is closed. So is a connection \
         whose writes are blocked for this long."
    ),
    setting(
        "QUEEN_REMBUS_ADDR",
        Unset::Derived("none: only the broker's own port"),
        Kind::AddressAndPort(field!(rembus.listen)),
        "A second address for Rembus components, which dial port 8338 unless told otherwise. It serves what the broker's own port serves.",
    ),
    setting(
        "QUEEN_REMBUS_NAME",
        Unset::Value("broker"),
        Kind::Text(field!(rembus.name)),
        "The name of this broker among Rembus components.",
    ),
    setting(
        "QUEEN_REMBUS_POLICY",
        Unset::Value("first_up"),
        Kind::Policy(field!(rembus.policy)),
        "Which of several components that implement a method gets a call: `first_up` (the first reachable one), \
         `round_robin`, or `less_busy` (the one with the fewest calls).",
    ),
    setting(
        "QUEEN_REMBUS_OVERWRITE",
        Unset::Value("false"),
        Kind::Boolean(field!(rembus.overwrites)),
        "Whether a new Rembus component takes the name of one that is connected. Otherwise it gets the name only if the old one no longer answers.",
    ),
    setting(
        "QUEEN_REMBUS_RELAY",
        Unset::Value("true"),
        Kind::Boolean(field!(rembus.relays)),
        "Whether calls and publications of Rembus components are passed on to others.",
    ),
    setting(
        "QUEEN_REMBUS_LINKS",
        Unset::Derived("none"),
        Kind::Text(field!(rembus.links)),
        "Upstream Rembus brokers, such as `ws://one:8338`. A space separates brokers, and a comma several addresses \
         of the same one.",
    ),
    setting(
        "QUEEN_REMBUS_ADMINS",
        Unset::Derived("none"),
        Kind::Text(field!(rembus.admins)),
        "Names of Rembus components that may use the administrator's commands, separated by commas.",
    ),
    setting(
        "QUEEN_REMBUS_AUTHENTICATED",
        Unset::Derived("true with JWT_ENABLED or QUEEN_USERS"),
        Kind::OptionalBoolean(field!(rembus.authenticated)),
        "Whether a Rembus component without a token has to prove its name with a key before it is served.",
    ),
    setting(
        "QUEEN_REMBUS_LOOPBACK_OPEN",
        Unset::Value("false"),
        Kind::Boolean(field!(rembus.loopback_open)),
        "Whether Rembus components on loopback or the Unix socket are exempt from that proof.",
    ),
    setting(
        "QUEEN_REMBUS_PIN",
        Unset::Derived("none"),
        Kind::Secret(field!(rembus.pin)),
        "The pin with which a Rembus component may register a key, beside the tokens that may do so; never shown.",
    ),
    setting(
        "QUEEN_REMBUS_KEY",
        Unset::Derived("none"),
        Kind::PemFile(field!(rembus.key)),
        "A PEM file with the private key that proves this broker's name to upstream Rembus brokers: RSA, or on the \
         curve P-256.",
    ),
    setting(
        "QUEEN_KAFKA",
        Unset::Value("false"),
        Kind::Boolean(field!(kafka.enabled)),
        "Whether to serve Kafka's clients, on the durable queues. `--kafka HOST:PORT` sets this and the next two.",
    ),
    setting(
        "QUEEN_KAFKA_ADDR",
        Unset::Value("0.0.0.0:9092"),
        Kind::HostAndPort(field!(kafka.listen)),
        "The address or the name to bind for Kafka's clients, with the port.",
    ),
    setting(
        "QUEEN_KAFKA_ADVERTISED_ADDR",
        Unset::Derived("none"),
        Kind::Advertised(field!(kafka.advertised)),
        "The host and port at which Kafka's clients reach this process. Kafka does not start without it.",
    ),
    integer!(
        "QUEEN_KAFKA_DEFAULT_PARTITIONS",
        "1024",
        "",
        1..=100_000,
        kafka.default_partitions,
        "The partition count of a topic that is created without one. Changing this does not affect topics whose count \
         is stored. With `--kafka` the default is 8, except for queues from earlier releases."
    ),
    setting(
        "QUEEN_KAFKA_AUTO_CREATE_TOPICS",
        Unset::Value("true"),
        Kind::Boolean(field!(kafka.auto_creates_topics)),
        "Whether asking for a missing topic creates it, if the Kafka client may create topics.",
    ),
    integer!(
        "QUEEN_KAFKA_MAX_CONNECTIONS",
        "4096",
        "",
        16..=1_000_000,
        kafka.max_connections,
        "The limit on open Kafka connections; further ones are closed at once."
    ),
    integer!(
        "QUEEN_KAFKA_MAX_BUFFERED_BYTES",
        "134217728",
        "bytes",
        1_048_576..=1_099_511_627_776,
        kafka.max_buffered_bytes,
        "The part of `QUEEN_HTTP_MAX_BUFFERED_BYTES` that Kafka requests may take; beyond that, large ones are read one at a time. The default shrinks under a memory limit."
    ),
    integer!(
        "QUEEN_KAFKA_MAX_REQUEST_BYTES",
        "104857600",
        "bytes",
        65_536..=1_073_741_824,
        kafka.max_request_bytes,
        "The largest Kafka request; a larger one closes its connection. The default shrinks under a memory limit."
    ),
    setting(
        "QUEEN_KAFKA_TLS_CERT",
        Unset::Derived("none"),
        Kind::PemFile(field!(kafka.tls_certificate)),
        "A PEM file with the certificate chain of the Kafka port, which then speaks TLS; SIGHUP reloads it.",
    ),
    setting(
        "QUEEN_KAFKA_TLS_KEY",
        Unset::Derived("none"),
        Kind::PemFile(field!(kafka.tls_key)),
        "A PEM file with the private key of that certificate.",
    ),
    setting(
        "QUEEN_KAFKA_TLS_CLIENT_CA",
        Unset::Derived("none"),
        Kind::PemFile(field!(kafka.tls_client_ca)),
        "A PEM file with the CAs for client certificates, which Kafka clients may present instead of a SASL login. It \
         needs `QUEEN_USERS`, and the facade refuses it; SIGHUP reloads it.",
    ),
    setting(
        "QUEEN_KAFKA_SASL",
        Unset::Derived("none"),
        Kind::Mechanisms(field!(kafka.sasl)),
        "The SASL mechanisms of Kafka's clients, separated by commas. `plain` and `oauthbearer` carry a token: on the broker they need `JWT_ENABLED` or `QUEEN_USERS`, and the facade asks Queen about each. `scram-sha-256` and `scram-sha-512` prove a password: they need `QUEEN_USERS`, and the facade refuses them.",
    ),
    setting(
        "QUEEN_KAFKA_EXTRA_LISTENERS",
        Unset::Derived("none"),
        Kind::Listeners(field!(kafka.extra_listeners)),
        "Up to 8 more ports for Kafka's clients, separated by semicolons. Each is `NAME addr=IP:PORT \
         advertised=HOST:PORT`, optionally with `sasl=`, `cert=`, `key=` and `client_ca=`. It inherits none of these \
         from the first listener.",
    ),
    integer!(
        "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS",
        "3000",
        "ms",
        0..=3_600_000,
        kafka.join_delay_ms,
        "How long an empty classic Kafka group waits for more members before its first assignment."
    ),
    integer!(
        "QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS",
        "6000",
        "ms",
        1..=3_600_000,
        kafka.session_min_ms,
        "The shortest `session.timeout.ms` that a member of a classic group may ask for."
    ),
    integer!(
        "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS",
        "300000",
        "ms",
        1..=3_600_000,
        kafka.session_max_ms,
        "The longest `session.timeout.ms` that such a member may ask for."
    ),
    integer!(
        "QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS",
        "5000",
        "ms",
        10..=600_000,
        kafka.consumer_heartbeat_ms,
        "How often a member with `group.protocol=consumer` or of a share group sends a heartbeat, by which it learns of its partitions."
    ),
    integer!(
        "QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS",
        "45000",
        "ms",
        100..=3_600_000,
        kafka.consumer_session_ms,
        "How long such a member may be silent before others get its partitions. It has to be above the heartbeat interval."
    ),
    setting(
        "QUEEN_KAFKA_DEFAULT_RETENTION_MS",
        Unset::Derived("for ever"),
        Kind::Limit { max: 2_000_000_000_000, field: field!(kafka.default_retention_ms) },
        "The `retention.ms` that a topic gets if a Kafka client creates it without one, or deletes the one it has. Other topics stay as they are.",
    )
    .with_unit("ms"),
    setting(
        "QUEEN_KAFKA_OFFSETS_RETENTION_MINUTES",
        Unset::Derived("for ever"),
        Kind::OptionalInteger { min: 1, max: 52_560_000, field: field!(kafka.offsets_retention_minutes) },
        "How long the offsets of a Kafka group are kept after its last member and its last commit. A group whose offsets were last moved over HTTP is kept.",
    )
    .with_unit("minutes"),
    integer!(
        "QUEEN_KAFKA_TXN_MAX_OPEN",
        "1024",
        "transactions",
        1..=1_000_000,
        kafka.transactions_open_max,
        "The limit on a tenant's open Kafka transactions over all brokers, or on those in one facade. Further ones \
         wait."
    ),
    integer!(
        "QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS",
        "900000",
        "ms",
        1..=2_147_483_647,
        kafka.transaction_timeout_max_ms,
        "The longest transaction.timeout.ms that a producer may ask for. Flink asks for 3600000."
    ),
    setting(
        "QUEEN_KAFKA_NODE_ID",
        Unset::Derived("none"),
        Kind::OptionalInteger { min: 1, max: 64, field: field!(kafka.node_id) },
        "This broker's id among the Kafka brokers on one PostgreSQL, or this facade's among those in front of one Queen. Each needs its own.",
    ),
    setting(
        "QUEEN_KAFKA_CLUSTER",
        Unset::Derived("`queen`"),
        Kind::Text(field!(kafka.cluster)),
        "The name of the Kafka cluster, which clients see as its id; it needs a node id.",
    ),
    integer!(
        "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS",
        "2000",
        "ms",
        500..=30_000,
        kafka.heartbeat_ms,
        "How often a Kafka broker renews its registration and looks for the others."
    ),
    integer!(
        "QUEEN_KAFKA_CLUSTER_TTL_MS",
        "10000",
        "ms",
        3_000..=120_000,
        kafka.ttl_ms,
        "How long after a Kafka broker's last heartbeat the others take over its groups."
    ),
    setting(
        "QUEEN_KAFKA_FORWARD_SNI_HOST",
        Unset::Value("false"),
        Kind::Boolean(field!(kafka.forwards_sni_host)),
        "Whether the facade sends a client's TLS server name (SNI) as the `Host` of its calls to Queen, for a proxy \
         that routes by it. It needs TLS.",
    ),
    setting(
        "QUEEN_KAFKA_EMBEDDED",
        Unset::Value("false"),
        Kind::Boolean(field!(kafka.embedded)),
        "Whether the broker runs `queen-kafka` as a child process, and restarts it when it exits. Not together with \
         `QUEEN_KAFKA`.",
    ),
    setting(
        "QUEEN_KAFKA_BIN",
        Unset::Derived("`queen-kafka` beside the broker, or else the broker's own program"),
        Kind::Text(field!(facade.bin)),
        "The program that the broker runs as that child.",
    ),
    integer!(
        "QUEEN_KAFKA_SHUTDOWN_GRACE_MS",
        "5000",
        "ms",
        0..=3_600_000,
        facade.shutdown_grace_ms,
        "How long a stopping child has between SIGTERM and SIGKILL. Less than 100 counts as 100."
    ),
    setting(
        "QUEEN_URL",
        Unset::Derived("`http://localhost:6632`; for a child, its broker"),
        Kind::QueenUrl(field!(facade.url)),
        "The broker or the proxy that the facade calls, by http or https.",
    ),
    setting(
        "QUEEN_TOKEN",
        Unset::Derived("none"),
        Kind::Token(field!(facade.token)),
        "The token of the facade's calls, unless a connection has sent its own by SASL; never shown. A cluster of \
         facades needs it for its registry.",
    ),
    setting(
        "QUEEN_KAFKA_DEDUPLICATE",
        Unset::Value("false"),
        Kind::Boolean(field!(facade.deduplicates)),
        "Whether the facade gives each record of an idempotent producer a `transactionId`, so that a batch which is \
         repeated after a failure is stored once even without the store feature `facade-idempotence`. Queen then \
         keeps an index of these ids, and compaction waits for them.",
    ),
    integer!(
        "QUEEN_KAFKA_TXN_MAX_BYTES",
        "8388608",
        "bytes",
        1..=17_592_186_044_416,
        facade.transaction_bytes,
        "The records that the facade holds for one transaction until its commit; beyond that, MESSAGE_TOO_LARGE."
    ),
    integer!(
        "QUEEN_KAFKA_TXN_MAX_RECORDS",
        "50000",
        "records",
        1..=1_000_000_000,
        facade.transaction_records,
        "The maximum number of records of one transaction through the facade; beyond that, MESSAGE_TOO_LARGE. More \
         than 50000 count as 50000."
    ),
    integer!(
        "QUEEN_KAFKA_TXN_MAX_STAGED_BYTES",
        "134217728",
        "bytes",
        1..=17_592_186_044_416,
        facade.staged_bytes,
        "The records that the facade holds for all open transactions together. The default shrinks under a memory limit."
    ),
    setting(
        "QUEEN_USERS",
        Unset::Value("false"),
        Kind::Boolean(field!(users.enabled)),
        "Whether requests need a credential, and the users and rules in the store decide what they may do.",
    ),
    setting(
        "QUEEN_OPERATOR_KEY",
        Unset::Derived("none"),
        Kind::Secret(field!(users.operator_key)),
        "A token of at least 32 bytes that may do everything, to add the first users or to end a lockout; never shown.",
    ),
    setting(
        "JWT_ENABLED",
        Unset::Value("false"),
        Kind::Boolean(field!(jwt.enabled)),
        "Whether requests need a token. What it does not allow gets 403 `forbidden`.",
    ),
    setting(
        "JWT_SECRET",
        Unset::Derived("none"),
        Kind::Secret(field!(jwt.secret)),
        "The secret of HS256 tokens; never shown.",
    ),
    setting(
        "JWT_SECRET_PREVIOUS",
        Unset::Derived("none"),
        Kind::PreviousSecret(field!(jwt.previous_secret)),
        "The previous JWT_SECRET, which is still accepted; never shown.",
    ),
    setting(
        "JWT_JWKS_URL",
        Unset::Derived("none"),
        Kind::WebUrl(field!(jwt.jwks_url)),
        "The URL of the issuer's keys for RS256 and ES256 tokens. They are fetched every 5 minutes, and when a token names an unknown key.",
    ),
    setting(
        "JWT_PUBLIC_KEY",
        Unset::Derived("none"),
        Kind::PublicKey(field!(jwt.public_key)),
        "The key of RS256 or ES256 tokens: PEM, in which `\\n` may stand for the end of a line, or the path of a PEM file.",
    ),
    setting(
        "JWT_ISSUER",
        Unset::Derived("any"),
        Kind::Text(field!(jwt.issuer)),
        "What a token's `iss` must be.",
    ),
    setting(
        "JWT_AUDIENCE",
        Unset::Derived("any"),
        Kind::Text(field!(jwt.audience)),
        "What a token's `aud` must be or contain.",
    ),
    setting(
        "JWT_TENANT_CLAIM",
        Unset::Value("tenant_id"),
        Kind::Claim(field!(jwt.tenant_claim)),
        "The claim that binds a token to a tenant, if QUEEN_TENANCY_HEADER is set.",
    ),
    setting(
        "JWT_ROLE_CLAIM",
        Unset::Derived("the claims role and roles"),
        Kind::Text(field!(jwt.role_claim)),
        "The claim that has a token's roles. Dots select nested claims, as in `realm_access.roles`.",
    ),
    setting(
        "JWT_SKIP_PATHS",
        Unset::Value("/health,/metrics/prometheus,/metrics,/"),
        Kind::Paths(field!(jwt.skip_paths)),
        "The exact paths that need no token, separated by commas. Keep `/` for the dashboard. `/livez`, `/readyz` and the files in `/page/` never need one.",
    ),
    setting(
        "LOG_LEVEL",
        Unset::Value("info"),
        Kind::Level(field!(log.level)),
        "How much is logged: error, warn, info, debug or trace, or a filter as in RUST_LOG.",
    ),
    setting(
        "RUST_LOG",
        Unset::Derived("unset"),
        Kind::Filter(field!(log.filter)),
        "A log filter by module, such as `info,queen_data=debug`, which overrides LOG_LEVEL.",
    ),
    setting(
        "QUEEN_LOG_JSON",
        Unset::Value("false"),
        Kind::Boolean(field!(log.json)),
        "Whether to log one JSON object per line instead of text. The facade takes any value but `true` as false.",
    ),
    setting(
        "QUEEN_AUDIT_LOG",
        Unset::Derived("none"),
        Kind::Text(field!(log.audit_file)),
        "A file that gets a JSON line for each administrative change, such as deleting a queue. The log has these \
         lines too, at the level info. SIGHUP reopens the file.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_and_no_alias_is_used_twice() {
        let mut names: Vec<_> =
            TABLE.iter().flat_map(|row| std::iter::once(row.name).chain(row.aliases.iter().copied())).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
    }

    #[test]
    fn every_meaning_is_a_sentence() {
        for row in TABLE {
            assert!(row.meaning.ends_with('.'), "{}", row.name);
            assert!(row.meaning.starts_with(char::is_uppercase), "{}", row.name);
        }
    }

    #[test]
    fn both_ends_of_every_range_are_accepted_and_the_next_numbers_are_not() {
        for row in TABLE {
            let (Kind::Integer { min, max, .. } | Kind::OptionalInteger { min, max, .. }) = row.kind else {
                continue;
            };
            let takes = |number: u64| {
                let mut settings = Settings::default();
                row.kind.fill(&mut settings, &number.to_string()).is_some()
                    && row.kind.show(&settings) == Some(number.to_string())
            };
            assert!(takes(min) && takes(max), "{}", row.name);
            assert!(!takes(max + 1), "{}", row.name);
            assert!(min == 0 || !takes(min - 1), "{}", row.name);
        }
    }
}
