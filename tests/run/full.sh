# shellcheck shell=bash
# The long forms: ./test --full. Each part is a function `full_NAME`, and most run the profile `quick`, which is optimised.

readonly FULL_PARTS=(
    long pauses shards simulation fuzz client kill cuts standby upgrade storage tier spool encryption timers jobs engine cluster faults
    leases crowd access api answers operator page boards package rembus glommio kafka kernels loadgen
)

# The releases that a cluster can be upgraded from, and be taken back to. The first has no Kafka port.
readonly RELEASES=(5841d96 38239ad fdbdbe48 d51988b6)

# The tests that --full glommio leaves out, as "SUITE NAME: REASON".
readonly NOT_ON_GLOMMIO=(
    "runtime rt_epoll: glommio has no driver for epoll"
    "runtime rt_interrupting: glommio has only one form of the ring"
    "broker boot::a_low_limit_of_locked_memory_does_not_stop_the_start_by_default: needs epoll"
    "broker drivers::a_broker_that_is_set_to_epoll_never_tries_io_uring_and_does_not_warn: needs epoll"
    "broker drivers::where_io_uring_is_forbidden_the_broker_serves_on_epoll_and_warns_once_with_the_remedy: needs epoll"
    "broker observability::an_idle_broker_does_not_show_up_as_iowait: glommio does not ask the kernel for that"
    "python facade/test_kafka_facade_process.py::test_an_executor_is_pinned_to_each_named_core_and_no_file_is_written[epoll]: needs epoll"
    "python operator/test_slow.py::test_a_busy_loop_on_a_data_core_shows_as_kernel: glommio does not tell when it polls"
    "python operator/test_slow.py::test_the_time_before_a_sleeping_shard_gets_its_core_shows_as_kernel: the same"
    "python operator/test_slow.py::test_a_request_behind_a_large_one_on_its_connection_shows_as_turn: the same"
)

list_parts() {
    cat <<'LIST'
long        the Rust tests of --all with their long sizes, counts and numbers of seeds (twenty minutes)
pauses      the end-to-end tests in Rust and kills under load, with brokers that pause wherever they can (ten minutes)
shards      the end-to-end tests in Rust, with 64 shards in each broker
simulation  50 million operations of the ephemeral engine against its model, 10,000 simulated runs each of one, two and
            four brokers over one store, 500 each of timers, compaction and delays, 50 million steps of Kafka's transactions,
            1,000 runs of maintenance under faults, and 1,600 runs of clusters (within an hour)
fuzz        every fuzz target for two minutes (QUEEN_FUZZ_S: seconds each)
client      the published Rust client's own tests on SQLite and on PostgreSQL, also with binary and compressed pushes and
            with framed pops
kill        the broker killed under load, 200 times on each database, and what it promised checked
cuts        its connections to PostgreSQL cut under load, 500 times, and two brokers over one PostgreSQL, with transactions
            that contend for the same rows for five minutes
standby     three brokers under load on a PostgreSQL primary with a synchronous standby, through ten switchovers and ten
            failovers (three minutes)
upgrade     three brokers replaced by this build under load, one after the other, and back, and one with SQLite; from each
            release, which is built below target/ once; and stores of the last two with data of every kind (half an hour)
storage     thousands of simulated power failures of the embedded store, the store's suite with bodiesApart and journal on,
            off and switched, on both databases, on epoll and on tmpfs, and the long tests of files, space, write caching and
            stalls; needs Go 1.21 or newer (within an hour)
tier        old messages in SeaweedFS: 10 GB through three brokers, a kill at every step of an upload and a deletion, outages
            of a minute, and the way back; direct writes, also beside the last release and a million objects;
            needs micromamba, and 35 GB of disk (half an hour)
spool       PostgreSQL stopped under load 20 times, with a broker that is killed while it spools and drains (seven minutes)
encryption  all tests of encryption at rest, and a change of the key on three brokers under load (three minutes, and some to
            build a release once)
timers      timers and locks at two brokers, through kills, pauses, outages and wrong clocks (six minutes)
jobs        all tests of the subject jobs, with their long forms and with 0.2.0 as older broker
leases      leases per message over HTTP, beside the last release, and in share groups: with Apache Kafka as oracle, its tools,
            and three published clients through rolling restarts; needs Go 1.21 or newer
engine      a published queen-engine as a peer of the mesh, installed from crates.io below target/ once
cluster     owners of ephemeral queues stopped under load, and whole clusters restarted, 50 times in each way; ten
            rolling restarts without a failed request
faults      faults that take a while to show: standbys of PostgreSQL, consuming beside an old snapshot, the largest input of
            every kind and a million partitions under a memory limit, and 1,000 times a limit that is put in force while it
            is drawn on
crowd       under a memory limit, 200 clients at once ask each route for its largest answer, on both databases (within an hour)
access      users and rules with Kafka's tools, Streams and five clients, and the same verdicts as from Apache Kafka (a quarter of
            an hour)
answers     the same 4,000 generated requests to a published queen-engine and to this broker: every difference between the
            answers is listed with its reason (four minutes, and some to install queen-engine once)
api         thousands of generated requests, valid and not: every answer is one that /openapi.json describes (two minutes)
operator    all tests of the commands of queen: also completions in their shells, the man page, and restores of a release's
            directory (five minutes, and some to build that release once)
page        the live page in Chromium, also beside an older release
boards      the alerts under promtool, and every query of the Grafana board in a real Prometheus (a minute)
package     ./release, and its deb and tar file in a clean Debian, under systemd and under runc; and cargo install --git of the
            last commit. Needs root and Debian (within an hour)
rembus      everything that a broker for Rembus components has to pass, with the published package as component and as
            broker, and eight brokers of which some are always being stopped, killed or paused (ten minutes)
glommio     the broker built on glommio, below target/glommio: Clippy, the tests of the runtime and of the embedded store, and
            the end-to-end tests in Rust and in Python (half an hour the first time)
kafka       all tests of the Kafka port, with 14 published clients against the listener and the facade; Apache Kafka
            as oracle with the same seeded requests, compaction, a million fuzzed frames, both releases as older brokers, and
            brokers that are stopped, killed and paused under load;
            needs Go 1.21 or newer (within an hour, and some more to install the clients and build the releases once)
kernels     the broker in qemu on Debian 12's Linux 6.1 and 6.12, with eight cores: where its threads run, freezes under load,
            and power cuts on ext4 and XFS. QUEEN_KERNELS adds packages or .deb files. Also a start under valgrind
loadgen     loadgen on three secured brokers, on Apache Kafka and on JetStream: through a kill, and a ramp on each with their plot;
            needs Go (a quarter of an hour)
LIST
}

# The broker and the program that breaks it.
build_broker() {
    cargo build -p queen -p durability --features queen/tier --profile quick
}

build_all() {
    cargo build --workspace --bins --examples --profile quick
}

# run_ignored COMMAND CARGO_FLAGS...: the end-to-end tests that are ignored for a reason which ends with this command.
# The caller may have `--skip` flags in `skip`.
run_ignored() {
    local tests=(cargo test "${@:2}" --test broker --) names
    mapfile -t names < <(list_ignored "${tests[@]}" | sed -n "s| .*$1\$||p")
    ((${#names[@]} > 0)) || fail "no test is ignored for $1"
    "${tests[@]}" --ignored --exact "${names[@]}" "${skip[@]}"
}

full_long() {
    tiers=(basic rest)
    shorten_path
    build_tiers --profile quick
    # In a subshell, since it sets traps.
    (
        begin_jobs
        rust_jobs rest
        rust_jobs basic
        end_jobs
    )
}

full_pauses() {
    build_all
    QUEEN_TEST_BUDGET=1 QUEEN_TEST_LONG=0 cargo test --workspace --profile quick --test broker
    QUEEN_TEST_BUDGET=1 durability kill --store sqlite --rounds 10
    QUEEN_TEST_BUDGET=1 durability kill --store postgres --rounds 10
}

full_shards() {
    build_all
    QUEEN_DATA_SHARDS=64 QUEEN_TEST_LONG=0 cargo test --workspace --profile quick --test broker
}

full_simulation() {
    local simulation=(--profile quick --test simulation --)
    QUEEN_SIM_RUNS=25000 cargo test -p queen-ephemeral "${simulation[@]}" --nocapture --skip partitions_move
    QUEEN_SIM_RUNS=6250 cargo test -p queen-ephemeral "${simulation[@]}" --nocapture partitions_move
    QUEEN_SIM_RUNS=10000 cargo test -p queen-log "${simulation[@]}" --skip compaction:: --skip timers:: --skip jobs::
    QUEEN_SIM_RUNS=500 cargo test -p queen-log "${simulation[@]}" compaction:: timers:: jobs::
    QUEEN_SIM_RUNS=1000 cargo test -p queen-store "${simulation[@]}"
    QUEEN_SIM_RUNS=20000 cargo test -p queen-kafka --profile quick --test group simulation
    QUEEN_SIM_RUNS=600 cargo test -p queen-cluster "${simulation[@]}" --nocapture --skip only_crashes
    QUEEN_SIM_RUNS=1000 cargo test -p queen-cluster "${simulation[@]}" --nocapture only_crashes
}

# The published queen-engine, installed where perf/compare has it too.
engine() {
    local engine="$TARGET/peers/bin/queen"
    [[ -x $engine ]] || cargo install --quiet --root "$TARGET/peers" --version 1.3.0 queen-engine >&2
    echo "$engine"
}

full_engine() {
    QUEEN_ENGINE="$(engine)" cargo test --profile quick --features engine-peer --test broker -- --include-ignored mesh::engine::
}

full_faults() {
    # These keep the cores busy, and more of them at once would make the store miss its deadlines.
    RUST_TEST_THREADS=2 run_ignored "./test --full faults" --profile quick
    QUEEN_TEST_ROUNDS=1000 cargo test --profile quick --test broker -- --include-ignored operators::a_new_limit_counts
}

# A faster broker has more requests in memory at once.
full_crowd() {
    run_ignored "./test --full crowd" --release
}

# Emulation is slow enough with the fastest build.
full_kernels() {
    need_packages binutils cpio e2fsprogs qemu-system-x86 valgrind xfsprogs
    cargo build -p queen --release
    QUEEN_BIN="$TARGET/release/queen" python_tests -m full tests/python/operator/test_system_calls.py
    "$PYTHON" -m tests.kernels --broker "$TARGET/release/queen" --keep "$TARGET/kernels"
}

full_cluster() {
    QUEEN_STOPS_ROUNDS=50 cargo test --profile quick --test broker -- --include-ignored mesh::stops::
    build_all
    python_tests tests/python/mesh/test_changes.py
}

full_client() {
    build_all
    tests/live_client "$TARGET/quick/queen" --store sqlite --all-forms
    tests/live_client "$TARGET/quick/queen" --store postgres --all-forms
}

full_kill() {
    build_broker
    local store
    for store in sqlite postgres; do
        "$TARGET/quick/durability" kill --broker "$TARGET/quick/queen" --store "$store" --rounds 200
    done
}

full_cuts() {
    build_broker
    "$TARGET/quick/durability" terminate --broker "$TARGET/quick/queen" --cuts 500
    "$TARGET/quick/durability" two-brokers --broker "$TARGET/quick/queen"
    QUEEN_TEST_CONTENTION_S=300 cargo test --profile quick --test broker -- --include-ignored database::transactions::
}

full_standby() {
    build_broker
    "$TARGET/quick/durability" standby --broker "$TARGET/quick/queen"
}

# Builds the broker of a release from its commit, unless it is there.
build_older() {
    local commit=$1 directory="$TARGET/older/$1" flags=(-p queen --profile quick --locked)
    [[ -x $directory/queen ]] && return
    git cat-file -e "$commit^{commit}" 2>/dev/null ||
        fail "this copy has no commit $commit, which the older broker is built from; in a shallow clone: git fetch --unshallow"
    say "building the broker of $commit"
    rm -rf "$directory"
    mkdir -p "$directory/source"
    git archive "$commit" | tar -x -C "$directory/source"
    if grep -q '^tier = ' "$directory/source/Cargo.toml"; then flags+=(--features tier); fi
    cargo build --manifest-path "$directory/source/Cargo.toml" --target-dir "$directory/target" "${flags[@]}"
    mv "$directory/target/quick/queen" "$directory/queen"
    rm -rf "$directory/source" "$directory/target"
}

full_upgrade() {
    build_broker
    local release store
    for release in "${RELEASES[@]}"; do
        build_older "$release"
        say "upgrade from $release"
        for store in postgres sqlite; do
            "$TARGET/quick/durability" upgrade --older "$TARGET/older/$release/queen" --broker "$TARGET/quick/queen" --store "$store"
        done
    done
    QUEEN_BEFORE_USERS_BIN="$TARGET/older/${RELEASES[2]}/queen" \
        QUEEN_LAST_RELEASE_BIN="$TARGET/older/${RELEASES[-1]}/queen" \
        python_tests tests/python/storage/test_upgrade.py
}

full_storage() {
    need_packages btrfs-progs xfsprogs
    need_kafka_clients
    build_older "${RELEASES[1]}"
    build_broker
    local suite=(cargo test -p queen-store --profile quick --test backends -- --include-ignored)
    "${suite[@]}"
    QUEEN_TEST_EPOLL=1 "${suite[@]}" sqlite
    TMPDIR=/dev/shm "${suite[@]}" sqlite
    QUEEN_BEFORE_FACADE_BIN="$TARGET/older/${RELEASES[1]}/queen" \
        python_tests --timeout 0 -n 2 --dist worksteal tests/python/storage/test_{storage_*,write_caching}.py
}

full_tier() {
    need_seaweedfs
    build_older "${RELEASES[-1]}"
    build_all
    shorten_path
    QUEEN_LAST_RELEASE_BIN="$TARGET/older/${RELEASES[-1]}/queen" python_tests tests/python/storage/test_tier*.py
}

full_spool() {
    build_all
    python_tests --timeout $((2 * HANGS_AFTER_S)) tests/python/durable/test_spool.py
    python_tests tests/python/durable/test_read_memory.py -k spooled
}

full_encryption() {
    build_older "${RELEASES[1]}"
    build_all
    QUEEN_BEFORE_FACADE_BIN="$TARGET/older/${RELEASES[1]}/queen" python_tests tests/python/storage/test_encryption*.py
}

full_timers() {
    build_all
    python_tests tests/python/durable/test_{timer*,lock*}.py
}

full_jobs() {
    build_older "${RELEASES[2]}"
    build_all
    shorten_path
    QUEEN_BEFORE_USERS_BIN="$TARGET/older/${RELEASES[2]}/queen" python_tests -n 2 tests/python/jobs
}

full_leases() {
    need_kafka_clients
    build_older "${RELEASES[-1]}"
    build_all
    shorten_path
    QUEEN_LAST_RELEASE_BIN="$TARGET/older/${RELEASES[-1]}/queen" \
        python_tests --timeout 0 tests/python/{jobs/test_jobs_message_*,kafka/test_kafka_share_*,storage/test_stored_spans}.py \
        tests/python/storage/test_upgrade.py::test_the_last_release_shares_cursors_until_leases_per_message_are_on
}

full_answers() {
    build_broker
    "$PYTHON" -m tests.answers --broker "$TARGET/quick/queen" --queen-engine "$(engine)"
}

full_api() {
    build_broker
    [[ -x "$TARGET/python/bin/schemathesis" ]] || "$PYTHON" -m pip install --quiet "schemathesis==4.*"
    (
        start_broker
        PYTHONPATH=. SCHEMATHESIS_HOOKS=tests.api.hooks "$TARGET/python/bin/schemathesis" run "http://$address/openapi.json" \
            --checks status_code_conformance,content_type_conformance,response_schema_conformance \
            --phases examples,coverage,fuzzing --max-examples 50 --generation-database none --warnings off
    )
}

full_operator() {
    need_packages man-db zsh fish
    build_older "${RELEASES[0]}"
    build_all
    QUEEN_OLDER_BIN="$TARGET/older/${RELEASES[0]}/queen" python_tests -n 2 tests/python/operator/test_{command*,sla*,slow}.py \
        tests/python/storage/test_restore.py
}

full_loadgen() {
    need_packages redis-server
    cargo build -p queen -p loadgen --release
    QUEEN_BIN="$TARGET/release/queen" python_tests tests/python/operator/test_loadgen*.py
    perf/capacity --broker "$TARGET/release/queen" --loadgen "$TARGET/release/loadgen" --p99 250ms --duration 3s
}

full_page() {
    need_packages chromium
    "$PYTHON" -m pip install --quiet --disable-pip-version-check "playwright==1.*"
    build_older "${RELEASES[3]}"
    build_all
    QUEEN_LAST_RELEASE_BIN="$TARGET/older/${RELEASES[3]}/queen" python_tests tests/python/operator/test_{live,page*}.py
}

full_boards() {
    need_packages prometheus
    build_all
    python_tests tests/python/operator/test_boards.py
}

full_package() {
    need_packages binutils debhelper debootstrap git iproute2 lintian runc strace systemd-container
    ./release
    QUEEN_RELEASE_DIR="$TARGET/packages" QUEEN_BIN="$TARGET/packaged/queen" \
        python_tests --timeout 0 tests/python/operator/test_{package*,notify}.py
}

full_rembus() {
    build_broker
    # Brokers of the published package keep their tables in a DuckLake, and would download its extension.
    "$PYTHON" -m pip install --quiet --disable-pip-version-check duckdb==1.5.5 duckdb-extension-ducklake==1.5.5
    python_tests --timeout 0 -n 4 tests/python/{,rembus/}test_rembus*.py
}

# A directory of its own, so that the default build's programs stay as they are.
full_glommio() {
    local directory="$TARGET/glommio" entry name skip=() deselect=()
    local flags=(--features glommio --profile quick --target-dir "$directory")
    need_debian git
    shorten_path
    for entry in "${NOT_ON_GLOMMIO[@]}"; do
        echo "left out: $entry"
        name=${entry#* } name=${name%%: *}
        case $entry in
        broker*) skip+=(--skip "$name") ;;
        python*) deselect+=(--deselect "$name") ;;
        esac
    done
    cargo clippy -p queen-runtime --all-targets "${flags[@]}" -- -D warnings
    cargo test -p queen-runtime "${flags[@]}" --lib --test rt
    cargo test -p queen -p queen-store "${flags[@]}" --test backends -- --include-ignored sqlite
    cargo test "${flags[@]}" --test broker -- "${skip[@]}"
    run_ignored "./test --all" "${flags[@]}"
    run_ignored "./test --full glommio" "${flags[@]}"
    QUEEN_BIN="$directory/quick/queen" python_tests -n 4 -m "not full" "${deselect[@]}" tests/python
}

full_kafka() {
    need_kafka_clients
    build_older "${RELEASES[0]}"
    build_older "${RELEASES[1]}"
    build_broker
    QUEEN_OLDER_BIN="$TARGET/older/${RELEASES[0]}/queen" \
        QUEEN_BEFORE_FACADE_BIN="$TARGET/older/${RELEASES[1]}/queen" \
        python_tests --timeout 0 -n 4 --dist worksteal tests/python/{,kafka/,facade/}test_kafka*.py
}

full_access() {
    need_kafka_clients
    build_older "${RELEASES[2]}"
    build_broker
    QUEEN_BEFORE_USERS_BIN="$TARGET/older/${RELEASES[2]}/queen" python_tests --timeout 0 -n 2 tests/python/access
}

full_fuzz() {
    export PATH="$TARGET/tools/bin:$PATH"
    if ! command -v cargo-fuzz >/dev/null; then
        say "installing cargo-fuzz below target/"
        cargo install cargo-fuzz --locked --root "$TARGET/tools"
    fi
    # libFuzzer's instrumentation is a nightly flag of the same compiler; with LTO it does not link.
    export RUSTC_BOOTSTRAP=1 CARGO_PROFILE_RELEASE_LTO=off
    local target
    for target in $(cargo fuzz list); do
        say "fuzz $target"
        cargo fuzz run --features libfuzzer "$target" -- -max_total_time="${QUEEN_FUZZ_S:-120}" -rss_limit_mb=4096
    done
}
