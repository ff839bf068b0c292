# shellcheck shell=bash
# The long forms: ./test --full. Each part is a function `full_NAME`, and most run the profile `quick`, which is optimised.
#
# A part runs in a subshell, and leaves out the Python tests of --all. Cargo always gets --workspace and a target that needs the
# dev-dependencies, or it would choose other features and build the broker again.

readonly FULL_PARTS=(
    long timed pauses shards simulation fuzz kill upgrade storage tier durable leases cluster faults crowd access answers api
    operator page boards package rembus glommio kafka kernels loadgen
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
    "python operator/test_doctor.py::test_a_check_tells_its_cases_apart[locked-memory warn LimitMEMLOCK=8388608]: needs epoll"
    "python operator/test_doctor.py::test_a_check_tells_its_cases_apart[locked-memory warn prlimit]: needs epoll"
    "python operator/test_doctor.py::test_a_check_tells_its_cases_apart[io-uring warn io_uring_disabled=0]: needs epoll"
    "python operator/test_doctor.py::test_a_check_tells_its_cases_apart[io-uring warn seccomp=deploy/seccomp.json]: needs epoll"
    "python operator/test_doctor.py::test_a_filter_that_forbids_io_uring_is_found: needs epoll"
    "python operator/test_slow.py::test_a_busy_loop_on_a_data_core_shows_as_kernel: glommio does not tell when it polls"
    "python operator/test_slow.py::test_the_time_before_a_sleeping_shard_gets_its_core_shows_as_kernel: the same"
    "python operator/test_slow.py::test_a_request_behind_a_large_one_on_its_connection_shows_as_turn: the same"
    "python storage/test_storage_journal.py::test_on_epoll_a_thread_writes_and_syncs_the_frames: needs epoll"
    "python storage/test_storage_power.py::test_a_broker_that_lacks_one_of_its_syncs_is_caught[a frame on epoll]: needs epoll"
    "python storage/test_storage_power.py::test_a_broker_that_lacks_one_of_its_syncs_is_caught[a frame in the ring]: glommio's rings write no files"
    "python storage/test_storage_power.py::test_a_broker_that_lacks_one_of_its_syncs_is_caught[a new file]: the same"
)

list_parts() {
    cat <<'LIST'
long        the Rust tests of --all with their long sizes, counts and numbers of seeds (twenty minutes)
timed       the tests that state upper bounds on time, one at a time and with those bounds enforced, and the CPU time of the
            longest poll under large requests; needs a quiet machine, Go 1.21 or newer and micromamba (40 minutes)
pauses      the end-to-end tests in Rust and kills under load, with brokers that pause wherever they can (ten minutes)
shards      the end-to-end tests in Rust, with 64 shards in each broker
simulation  50 million operations of the ephemeral engine against its model, 10,000 simulated runs each of one, two and
            four brokers over one store, 500 each of timers, compaction and delays, 50 million steps of Kafka's transactions,
            1,000 runs of maintenance under faults, and 1,600 runs of clusters (within an hour)
fuzz        every fuzz target for a minute (QUEEN_FUZZ_S: seconds each)
kill        what the broker promises, under load: killed 200 times on each database, its connections to PostgreSQL cut 500
            times, two brokers that contend for the same rows, and three through ten switchovers and ten failovers
upgrade     three brokers replaced by this build under load, one after the other, and back, and one with SQLite; from each
            release, which is built below target/ once; and stores of the last two with data of every kind (half an hour)
storage     thousands of simulated power failures of the embedded store, the store's suite with bodiesApart and journal on,
            off and switched, on both databases, on epoll and on tmpfs, and the long tests of files, space, write caching,
            stalls and encryption; needs Go 1.21 or newer (within an hour)
tier        old messages in SeaweedFS: 10 GB through three brokers, a kill at every step of an upload and a deletion, outages
            of a minute, and the way back; direct writes, also beside the last release and a million objects;
            needs micromamba, and 35 GB of disk (half an hour)
durable     the spool while PostgreSQL is stopped 20 times; timers and locks through kills, pauses, outages and wrong clocks; and
            the long tests of the subject jobs, with 0.2.0 as older broker
leases      leases per message over HTTP, and in share groups: with Apache Kafka as oracle, its tools, and three published
            clients through rolling restarts; needs Go 1.21 or newer
cluster     owners of ephemeral queues stopped under load, and whole clusters restarted, 50 times in each way; ten
            rolling restarts without a failed request
faults      faults that take a while to show: standbys of PostgreSQL, consuming beside an old snapshot, the largest input of
            every kind and a million partitions under a memory limit, and 1,000 times a limit that is put in force while it
            is drawn on
crowd       under a memory limit, 200 clients at once ask each route for its largest answer, on both databases (within an hour)
access      users and rules with Kafka's tools, Streams and five clients, and the same verdicts as from Apache Kafka (a quarter of
            an hour)
answers     a published queen-engine, installed below target/ once: as a peer of the mesh, and with the same 4,000 generated
            requests as this broker. Every difference between the answers has to be listed with its reason
api         the published Rust client's own tests on both databases, also with binary and compressed pushes and framed pops;
            and thousands of generated requests, valid and not, whose answers /openapi.json has to describe
operator    the long tests of the commands of queen: completions in their shells, the man page, and restores of a release's
            directory
page        the dashboard in Chromium, also beside an older release
boards      the alerts under promtool, and every query of the Grafana board in a real Prometheus (a minute)
package     ./release, and its deb and tar file in a clean Debian, under systemd and under runc; and cargo install --git of the
            last commit. Needs root and Debian (within an hour)
rembus      the long tests of Rembus, with the published package as component and as
            broker, and eight brokers of which some are always being stopped, killed or paused (ten minutes)
glommio     the broker built on glommio, below target/glommio: Clippy, the tests of the runtime and of the embedded store, and
            the end-to-end tests in Rust and in Python (half an hour the first time)
kafka       long tests of the Kafka port, with 14 published clients against the listener and the facade; Apache Kafka
            as oracle with the same seeded requests, compaction, a million fuzzed frames, both releases as older brokers, and
            brokers that are stopped, killed and paused under load;
            needs Go 1.21 or newer (within an hour, and some more to install the clients and build the releases once)
kernels     the broker in qemu on Debian 12's Linux 6.1 and 6.12, with eight cores: where its threads run, freezes under load,
            and power cuts on ext4 and XFS. QUEEN_KERNELS adds packages or .deb files. Also a start under valgrind
loadgen     loadgen on three secured brokers, on Apache Kafka and on JetStream: through a kill, and a ramp on each with their plot;
            needs Go (a quarter of an hour)
LIST
}

# part_of FILE: the one part that runs the tests with the mark `full` in this file.
part_of() {
    case ${1#tests/python/} in
    */test_jobs_message_* | */test_kafka_share_*) echo leases ;;
    access/*) echo access ;;
    kafka/* | facade/* | test_kafka_*) echo kafka ;;
    rembus/* | test_rembus*) echo rembus ;;
    mesh/*) echo cluster ;;
    storage/test_upgrade.py) echo upgrade ;;
    storage/test_tier*) echo tier ;;
    operator/test_boards.py) echo boards ;;
    operator/test_live.py | operator/test_page*) echo page ;;
    operator/test_loadgen*) echo loadgen ;;
    operator/test_notify.py | operator/test_package*) echo package ;;
    operator/test_system_calls.py) echo kernels ;;
    operator/* | storage/test_restore.py) echo operator ;;
    storage/*) echo storage ;;
    *) echo durable ;;
    esac
}

# long_python_tests PART PYTEST_FLAGS...
long_python_tests() {
    local file files=()
    for file in tests/python/test_*.py tests/python/*/test_*.py; do
        if [[ $(part_of "$file") == "$1" ]]; then files+=("$file"); fi
    done
    python_tests -rfEs -m full "${@:2}" "${files[@]}"
}

build_all() {
    cargo build --workspace --bins --examples --profile quick
}

build_release() {
    cargo build --workspace --bins --examples --release
    QUEEN_BIN="$TARGET/release/queen"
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

# need_older INDEX...: builds these of RELEASES, and names them to the tests.
need_older() {
    local index variables=(QUEEN_OLDER_BIN QUEEN_BEFORE_FACADE_BIN QUEEN_BEFORE_USERS_BIN QUEEN_LAST_RELEASE_BIN)
    for index; do
        build_older "${RELEASES[index]}"
        export "${variables[index]}=$TARGET/older/${RELEASES[index]}/queen"
    done
}

broker_tests() {
    cargo test --workspace --profile quick --test broker -- "$@"
}

# run_ignored COMMAND CARGO_FLAGS...: the end-to-end tests that are ignored for a reason which ends with this command.
# The caller may have `--skip` flags in `skip`.
run_ignored() {
    local tests=(cargo test --workspace "${@:2}" --test broker --) names
    mapfile -t names < <(list_ignored "${tests[@]}" | sed -n "s| .*$1\$||p")
    ((${#names[@]} > 0)) || fail "no test is ignored for $1"
    "${tests[@]}" --ignored --exact "${names[@]}" "${skip[@]}"
}

# run_program SOURCE ARGUMENTS...: one of the programs of tests that `build_rust` has built.
run_program() {
    local entry source package program
    for entry in "${programs[@]}"; do
        IFS=$'\t' read -r source package program _ <<<"$entry"
        [[ $source == "$1" ]] || continue
        env -C "$package" "$program" "${@:2}"
        return
    done
    fail "no program of tests was built from $1"
}

full_long() {
    tiers=(basic crates rest)
    build_tiers --profile quick
    begin_jobs
    rust_jobs rest
    rust_jobs crates
    rust_jobs basic
    end_jobs
}

full_timed() {
    build_all
    QUEEN_TEST_TIMED=1 broker_tests --include-ignored --test-threads 1 neighbours:: parked:: database::standby::
    need_packages xfsprogs
    need_browser
    need_kafka_clients
    need_rembus_broker
    need_seaweedfs
    python_tests -rfEs -m timed tests/python
}

full_pauses() {
    build_all
    QUEEN_TEST_BUDGET=1 QUEEN_TEST_LONG=0 broker_tests
    QUEEN_TEST_BUDGET=1 durability kill --store sqlite --rounds 10
    QUEEN_TEST_BUDGET=1 durability kill --store postgres --rounds 10
}

full_shards() {
    build_all
    QUEEN_DATA_SHARDS=64 QUEEN_TEST_LONG=0 broker_tests
}

full_simulation() {
    build_rust crates build --profile quick --test simulation --test group
    QUEEN_SIM_RUNS=25000 run_program shards/lib/ephemeral/tests/simulation --nocapture --skip partitions_move
    QUEEN_SIM_RUNS=6250 run_program shards/lib/ephemeral/tests/simulation --nocapture partitions_move
    QUEEN_SIM_RUNS=10000 run_program shards/lib/log/tests/simulation --skip compaction:: --skip timers:: --skip jobs::
    QUEEN_SIM_RUNS=500 run_program shards/lib/log/tests/simulation compaction:: timers:: jobs::
    QUEEN_SIM_RUNS=1000 run_program shards/store/tests/simulation
    QUEEN_SIM_RUNS=20000 run_program shards/lib/kafka/tests/group simulation
    QUEEN_SIM_RUNS=600 run_program shards/lib/cluster/tests/simulation --nocapture --skip only_crashes
    QUEEN_SIM_RUNS=1000 run_program shards/lib/cluster/tests/simulation --nocapture only_crashes
}

full_fuzz() {
    export PATH="$TARGET/tools/bin:$PATH"
    if ! command -v cargo-fuzz >/dev/null; then
        say "installing cargo-fuzz below target/"
        cargo install cargo-fuzz --locked --root "$TARGET/tools"
    fi
    local target seeds="$TARGET/fuzz-seeds"
    mkdir -p "$seeds"
    QUEEN_FUZZ_SEEDS=$seeds QUEEN_TEST_LONG=0 cargo test --workspace --profile quick --test bounded
    # libFuzzer's instrumentation is a nightly flag of the same compiler; with LTO it does not link.
    export RUSTC_BOOTSTRAP=1 CARGO_PROFILE_RELEASE_LTO=off
    for target in $(cargo fuzz list); do
        say "fuzz $target"
        mkdir -p "fuzz/corpus/$target"
        cargo fuzz run --features libfuzzer "$target" "fuzz/corpus/$target" "$seeds" -- \
            -max_total_time="${QUEEN_FUZZ_S:-60}" -rss_limit_mb=4096
    done
}

full_kill() {
    build_all
    durability kill --store sqlite --rounds 200
    durability kill --store postgres --rounds 200
    durability terminate --cuts 500
    durability two-brokers
    durability standby
    QUEEN_TEST_CONTENTION_S=300 broker_tests --include-ignored database::transactions::
}

full_upgrade() {
    need_older "${!RELEASES[@]}"
    build_all
    local release store
    for release in "${RELEASES[@]}"; do
        say "upgrade from $release"
        for store in postgres sqlite; do
            durability upgrade --older "$TARGET/older/$release/queen" --store "$store"
        done
    done
    long_python_tests upgrade
}

full_storage() {
    need_packages btrfs-progs xfsprogs
    need_kafka_clients
    need_older 1
    build_all
    local suite=(cargo test --workspace --profile quick --test backends -- --include-ignored)
    "${suite[@]}"
    QUEEN_TEST_EPOLL=1 "${suite[@]}" sqlite
    TMPDIR=/dev/shm "${suite[@]}" sqlite
    long_python_tests storage --timeout 0 -n 2 --dist worksteal
}

full_tier() {
    need_seaweedfs
    need_older -1
    build_all
    long_python_tests tier
}

full_durable() {
    need_older 2
    build_all
    long_python_tests durable --timeout $((2 * HANGS_AFTER_S)) -n 2
}

full_leases() {
    need_kafka_clients
    build_all
    long_python_tests leases --timeout 0
}

full_cluster() {
    build_all
    QUEEN_STOPS_ROUNDS=50 broker_tests --include-ignored mesh::stops::
    # The tests of test_changes.py have no mark, and take their sizes from QUEEN_TEST_LONG.
    long_python_tests cluster -m "" -k "full or test_changes.py"
}

full_faults() {
    # These keep the cores busy, and more of them at once would make the store miss its deadlines.
    RUST_TEST_THREADS=2 run_ignored "./test --full faults" --profile quick
    QUEEN_TEST_ROUNDS=1000 broker_tests --include-ignored operators::a_new_limit_counts
}

# A faster broker has more requests in memory at once.
full_crowd() {
    run_ignored "./test --full crowd" --release
}

full_access() {
    need_kafka_clients
    need_older 2
    build_all
    long_python_tests access --timeout 0 -n 2
}

full_answers() {
    # Where perf/compare has it too.
    export QUEEN_ENGINE="$TARGET/peers/bin/queen"
    [[ -x $QUEEN_ENGINE ]] || cargo install --quiet --root "$TARGET/peers" --version 1.3.0 queen-engine
    build_all
    "$PYTHON" -m tests.answers --broker "$QUEEN_BIN" --queen-engine "$QUEEN_ENGINE"
    run_ignored "./test --full answers" --profile quick
}

full_api() {
    build_all
    tests/live_client "$QUEEN_BIN" --store sqlite --all-forms
    tests/live_client "$QUEEN_BIN" --store postgres --all-forms
    [[ -x "$TARGET/python/bin/schemathesis" ]] || "$PYTHON" -m pip install --quiet "schemathesis==4.*"
    (
        start_broker
        PYTHONPATH=. SCHEMATHESIS_HOOKS=tests.api.hooks "$TARGET/python/bin/schemathesis" run "http://$address/openapi.json" \
            --checks content_type_conformance,response_schema_conformance \
            --phases examples,coverage,fuzzing --max-examples 50 --generation-database none --warnings off
    )
}

full_operator() {
    need_packages man-db zsh fish
    need_older 0
    build_all
    long_python_tests operator -n 2
}

full_page() {
    need_browser
    need_older -1
    build_all
    long_python_tests page
}

full_boards() {
    need_packages prometheus
    build_all
    long_python_tests boards
}

full_package() {
    need_packages binutils debhelper debootstrap git iproute2 lintian runc strace systemd-container
    ./release
    # Also the tests without the mark, since this is another program than that of --all.
    QUEEN_RELEASE_DIR="$TARGET/packages" QUEEN_BIN="$TARGET/packaged/queen" long_python_tests package --timeout 0 -m ""
}

full_rembus() {
    need_rembus_broker
    build_all
    long_python_tests rembus --timeout 0 -n 4
}

# A directory of its own, so that the default build's programs stay as they are.
full_glommio() {
    local directory="$TARGET/glommio" entry name skip=() deselect=()
    local flags=(--features glommio --profile quick --target-dir "$directory")
    QUEEN_TEST_LONG=0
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
    cargo build --workspace --bins --examples "${flags[@]}"
    cargo test --workspace "${flags[@]}" --test backends -- --include-ignored sqlite
    cargo test --workspace "${flags[@]}" --test broker -- "${skip[@]}"
    run_ignored "./test --all" "${flags[@]}"
    run_ignored "./test --full glommio" "${flags[@]}"
    QUEEN_BIN="$directory/quick/queen" python_tests -n 4 -m "not full" "${deselect[@]}" tests/python
}

full_kafka() {
    need_kafka_clients
    need_older 0 1
    build_all
    long_python_tests kafka --timeout 0 -n 4 --dist worksteal
}

# Emulation is slow enough with the fastest build.
full_kernels() {
    need_packages binutils cpio e2fsprogs qemu-system-x86 valgrind xfsprogs
    build_release
    long_python_tests kernels
    "$PYTHON" -m tests.kernels --broker "$QUEEN_BIN" --keep "$TARGET/kernels"
}

full_loadgen() {
    need_packages redis-server
    build_release
    long_python_tests loadgen
    perf/capacity --broker "$QUEEN_BIN" --loadgen "$TARGET/release/loadgen" --p99 250ms --duration 3s
}
