# shellcheck shell=bash
# The long forms: ./test --full. They run on the profile `quick`, which is optimised.
#
# `prepare_PART` installs and builds what a part needs, and prints its commands. Then the clock starts, and pytest runs the
# commands and the part's Python tests within its time: tests/python/helpers/budget.py says how.
#
# Cargo always gets --workspace and a target that needs the dev-dependencies, or it would choose other features and build the
# broker again.

# Each part, its minutes of the hour, how many tests it runs at once, and what it has. Those without minutes run only by name.
readonly PARTS="\
simulation  6 2  the simulations and property tests of all crates, from a new seed
fuzz        3 2  every fuzz target: mutations of its seeds, and libFuzzer
upgrade     4 4  brokers replaced under load and taken back, and stores of older releases: from the last release, and from others
runtime     6 4  the end-to-end tests in Rust on glommio, with 64 shards, and with brokers that pause wherever they can
durable     7 4  durable queues, jobs, timers and locks through kills, cut connections, outages, and failovers under Patroni
cluster     6 4  ephemeral queues, the mesh and Rembus through stops, splits and storms, also behind proxies and under Kubernetes
storage     8 4  both databases in every mode, power failures, full and stalled disks, encryption, and tiering to SeaweedFS
api        10 3  the largest inputs and answers under a memory limit, generated requests, rights, commands, dashboards and loadgen
kafka      10 4  14 published clients at the listener and the facade, Apache Kafka as oracle, and storms of faults
timed       0 1  the tests that state upper bounds on time, with those bounds enforced; needs a quiet machine
capacity    0 1  perf/capacity, beside Apache Kafka and JetStream; needs a quiet machine, and runs whole, in 8 minutes
kernels     0 1  Linux 6.1 and 6.12 in qemu, and valgrind; runs whole, in 10 minutes
package     0 1  ./release, and its packages in a clean Debian, under systemd and runc; needs root, and runs whole, within an hour"

readonly PART_ALONE_MINUTES=10

# The releases that a cluster can be upgraded from and taken back to, oldest first, with the names by which tests find them.
readonly RELEASES=(
    5841d96:QUEEN_OLDER_BIN 38239ad:QUEEN_BEFORE_FACADE_BIN fdbdbe48:QUEEN_BEFORE_USERS_BIN d51988b6:QUEEN_BEFORE_LEASES_BIN
    84135b50:QUEEN_LAST_RELEASE_BIN
)

# glommio has no driver for epoll and only one form of the ring, and does not ask the kernel to leave iowait out.
readonly NOT_ON_GLOMMIO=(
    boot::a_low_limit_of_locked_memory_does_not_stop_the_start_by_default
    drivers::a_broker_that_is_set_to_epoll_never_tries_io_uring_and_does_not_warn
    drivers::where_io_uring_is_forbidden_the_broker_serves_on_epoll_and_warns_once_with_the_remedy
    observability::an_idle_broker_does_not_show_up_as_iowait
)

# run_full [--minutes N] PART...
run_full() {
    local minutes="" parts=() part weight workers weights=0 began_s=$SECONDS
    local -A weight_of=() workers_of=()
    while read -r part weight workers _; do
        weight_of[$part]=$weight workers_of[$part]=$workers
    done <<<"$PARTS"
    while (($# > 0)); do
        if [[ $1 == --minutes ]]; then
            [[ ${2-} =~ ^[1-9][0-9]{0,5}$ ]] || wrong_usage "--minutes needs a whole number from 1 on"
            minutes=$2
            shift
        elif [[ -z $1 || -z ${weight_of[$1]-} ]]; then
            wrong_usage "--full has no part '$1'; the parts are: $(cut -d ' ' -f 1 <<<"$PARTS" | xargs)"
        elif [[ " ${parts[*]} " != *" $1 "* ]]; then
            parts+=("$1") weight_of[$1]=$PART_ALONE_MINUTES
        fi
        shift
    done
    ((${#parts[@]} > 0)) || mapfile -t parts < <(awk '$2 > 0 { print $1 }' <<<"$PARTS")
    for part in "${parts[@]}"; do weights=$((weights + weight_of[$part])); done
    export QUEEN_TEST_SEED=${QUEEN_TEST_SEED:-$((RANDOM << 15 | RANDOM))}
    [[ $QUEEN_TEST_SEED =~ ^[0-9]{1,9}[0-9]?$ ]] || wrong_usage "QUEEN_TEST_SEED has to be a number of at most ten digits"

    set_up_full
    for part in "${parts[@]}"; do check "build: $part" prepare "$part"; done

    # A part that ends early or late changes the time of those after it.
    local built_s=$SECONDS end_s=$((SECONDS + 60 * ${minutes:-$weights})) time_s part_began_s
    for part in "${parts[@]}"; do
        time_s=$(((end_s > SECONDS ? end_s - SECONDS : 0) * weight_of[$part] / weights))
        weights=$((weights - weight_of[$part])) part_began_s=$SECONDS
        [[ ! -f $commands/$part ]] || check "$part" run_part "$part" "$time_s" "${workers_of[$part]}"
        # These run whole, and not on the time of the others.
        if [[ $part == @(capacity|kernels|package) ]]; then end_s=$((end_s + SECONDS - part_began_s - time_s)); fi
    done
    say "built in $((built_s - began_s)) s, tested in $((SECONDS - built_s)) s, with QUEEN_TEST_SEED=$QUEEN_TEST_SEED"
    verdict
    echo "all passed"
}

set_up_full() {
    local release
    need_compilers
    need_debian
    need_python
    shorten_path
    tiers=(basic crates rest)
    stage "build" build_tiers --profile quick
    export QUEEN_BIN="$TARGET/quick/queen" QUEEN_ENGINE="$TARGET/tools/engine/bin/queen"
    for release in "${RELEASES[@]}"; do export "${release#*:}=$TARGET/older/${release%:*}/queen"; done

    commands=$(mktemp -d -t queen-test-full.XXXXXX)
    trap 'rm -rf "$commands"' EXIT
    # pytest catches it, and the next part would begin.
    trap 'exit 130' INT
    # Each Rust test is a process of its own here, and many start PostgreSQL, which may run as another user.
    chmod 755 "$commands"
    export QUEEN_TEST_POSTGRES_TEMPLATE="$commands/template"
    tests/postgres start "$commands/first" >/dev/null
    tests/postgres stop "$commands/first"
}

prepare() {
    "prepare_$1" 3>"$commands/next"
    mv "$commands/next" "$commands/$1"
}

# run_part PART SECONDS WORKERS
run_part() {
    local file part files=() marks="full or command"
    for file in tests/python/test_*.py tests/python/*/test_*.py; do
        find_part "$file"
        if [[ $part == "$1" || $1 == timed ]]; then files+=("$file"); fi
    done
    export QUEEN_TEST_COMMANDS="$commands/$1"
    case $1 in
    capacity) perf/capacity --broker "$TARGET/release/queen" --loadgen "$TARGET/release/loadgen" --p99 250ms --duration 3s ;;
    kernels)
        QUEEN_BIN="$TARGET/release/queen" python_tests -rfEs -m full "${files[@]}"
        "$PYTHON" -m tests.kernels --broker "$TARGET/release/queen" --keep "$TARGET/kernels"
        ;;
    # Also the tests without the mark, since this is another program than that of --all.
    package) QUEEN_RELEASE_DIR="$TARGET/packages" QUEEN_BIN="$TARGET/packaged/queen" python_tests -rfEs --timeout 0 "${files[@]}" ;;
    *)
        if [[ $1 == timed ]]; then marks="timed or command"; fi
        echo "for $2 s, with QUEEN_TEST_SEED=$QUEEN_TEST_SEED"
        QUEEN_TEST_PART_S=$2 QUEEN_TEST_END_S=$(($(date +%s) + $2)) python_tests -rfEs --timeout $((2 * HANGS_AFTER_S + $2)) \
            -n "$3" --dist each -o console_output_style=classic -m "$marks" tests/python/commands.py "${files[@]}"
        ;;
    esac
}

# find_part PATH: sets `part` to the one that runs the long tests of this file or Rust module.
find_part() {
    local subject
    find_subject "$1"
    case $subject:$1 in
    *:fuzz/*) part=fuzz ;;
    *:shards/store/tests/backends/*) part=storage ;;
    *:shards/*) part=simulation ;;
    */test_upgrade*) part=upgrade ;;
    */test_notify.py | */test_package*) part=package ;;
    */test_patroni.py) part=durable ;;
    */test_balancers.py | */test_own_restarts.py | */test_conformance_cluster.py | */test_kubernetes.py) part=cluster ;;
    */test_system_calls.py) part=kernels ;;
    *:tests/python/access/* | *:tests/broker/memory/*) part=api ;;
    durable:* | jobs:*) part=durable ;;
    ephemeral:* | mesh:* | rembus:*) part=cluster ;;
    kafka:* | facade:*) part=kafka ;;
    storage:*) part=storage ;;
    *) part=api ;;
    esac
}

# add GROUP NAME COMMAND: a line for bash. Of each group at least one command runs, and more while the group has time.
add() {
    printf '%s\t%s\t%s\n' "$@" >&3
}

# add_durability GROUP ARGUMENTS [SETTING]
add_durability() {
    add "$1" "${3:+$3 }${2%% --rounds*}" "${3-} ${QUEEN_BIN%/*}/durability $2 --broker $QUEEN_BIN --seed \$QUEEN_TEST_SEED | sed '1s/^/reached: /'"
}

# add_rust VARIANT PREFIX IS_CHOSEN...: a command for each Rust test that a function chooses by `path`, `name` and `reason`. The
# tests of a module are a group. An end-to-end test that has no short form is a group of its own, after the others.
add_rust() {
    local entry source package program tests name reason path line="" slow=()
    for entry in "${programs[@]}"; do
        IFS=$'\t' read -r source package program _ <<<"$entry"
        tests=$(list_with_reasons "$program")
        while read -r name reason && [[ -n $name ]]; do
            path="$source/${name//:://}" path="${path%/*}/"
            "${@:3}" || continue
            printf -v line 'cd %q && %s %q --include-ignored --exact %q' "$package" "$2" "$program" "$name"
            if [[ $source == tests/broker && $reason == slow:* ]]; then
                slow+=("$name" "$name" "$line")
            else
                add "$path$1" "$name$1" "$line"
            fi
        done <<<"$tests"
    done
    [[ -n $line ]] || fail "${*:3} has chosen no Rust test"
    ((${#slow[@]} == 0)) || add "${slow[@]}"
}

is_of_part() {
    local part
    find_part "$path"
    [[ $part == "$1" && $reason != *glommio* && $path != */crowd/ ]]
}

is_plain_end_to_end() { [[ $path == tests/broker/* && -z $reason ]]; }
is_on_glommio() {
    [[ $path == tests/broker/* && ($reason != *--full || $reason == *glommio*) && " ${NOT_ON_GLOMMIO[*]} " != *" $name "* ]]
}
is_on_sqlite() { [[ $path == shards/store/tests/backends/* && $name == *sqlite* ]]; }
is_crowd() { [[ $path == */crowd/ ]]; }
is_timed() { [[ $path =~ ^tests/broker/(neighbours|parked|database/standby)/ ]]; }

# Each program runs whole, two tests at a time. A loop over seeds gets a fixed part of the time, so that all fit into it.
prepare_simulation() {
    local source package program part parts tests all longest=/log/tests/simulation
    all=$(printf '%s\n' "${programs[@]}")
    while IFS=$'\t' read -r source package program _; do
        find_part "$source/"
        [[ $part == simulation ]] || continue
        tests=$(list_tests "$program")
        [[ -n $tests ]] || continue
        case $source in
        */cluster/tests/simulation | */store/tests/simulation) parts=5 ;;
        */log/tests/simulation) parts=20 ;;
        *) parts=50 ;;
        esac
        add "$source" "$source" \
            "cd ${package@Q} && QUEEN_TEST_SHARE_S=\$((QUEEN_TEST_PART_S / $parts)) ${program@Q} --include-ignored --test-threads 2"
    done < <(grep "$longest" <<<"$all" && grep -v "$longest" <<<"$all" | sort)
}

prepare_fuzz() {
    local target targets seeds="$TARGET/fuzz-seeds" built
    export PATH="$TARGET/tools/bin:$PATH"
    command -v cargo-fuzz >/dev/null || cargo install cargo-fuzz --locked --debug --root "$TARGET/tools"
    # libFuzzer's instrumentation is a nightly flag of the same compiler; with LTO it does not link.
    RUSTC_BOOTSTRAP=1 CARGO_PROFILE_RELEASE_LTO=off cargo fuzz build --features libfuzzer --target-dir "$TARGET/fuzz"
    built="$TARGET/fuzz/$(rustc -vV | sed -n 's/^host: //p')/release"
    mkdir -p "$seeds"
    QUEEN_FUZZ_SEEDS=$seeds cargo test --quiet --workspace --profile quick --test bounded
    add_rust "" "" is_of_part fuzz
    targets=$(cargo fuzz list)
    for target in $targets; do
        mkdir -p fuzz/{corpus,artifacts}/"$target"
        # To libFuzzer, 0 means a random seed and no limit.
        add "$target" "$target" "ASAN_OPTIONS=detect_odr_violation=0 ${built@Q}/$target fuzz/corpus/$target ${seeds@Q} \
            -artifact_prefix=fuzz/artifacts/$target/ -rss_limit_mb=4096 -seed=\$QUEEN_TEST_SEED -max_total_time=\$((QUEEN_TEST_SHARE_S > 1 ? QUEEN_TEST_SHARE_S : 1)) \
            2>&1 | sed 's/^Done /reached: /'"
    done
}

# Python's tests look for those of the Rust client beside the broker.
link_client_tests() {
    ln -sf "$(printf '%s\n' "${programs[@]}" | awk -F '\t' '$1 == "tests/client/client" { print $3 }')" "$TARGET/quick/client-tests"
}

prepare_upgrade() {
    local release store group
    need_releases
    link_client_tests
    for store in postgres sqlite; do
        for release in "${RELEASES[@]}"; do
            group="older releases"
            if [[ $release == "${RELEASES[-1]}" ]]; then group="the last release"; fi
            add_durability "$group on $store" "upgrade --older \$${release#*:} --store $store --rounds \$((1 + QUEEN_TEST_SHARE_S / 120))"
        done
    done
}

prepare_runtime() {
    local store short="env -u QUEEN_TEST_SHARE_S"
    (
        # A directory of its own, so that the default build's programs stay as they are.
        export CARGO_TARGET_DIR="$TARGET/glommio"
        cargo clippy -p queen-runtime --all-targets --features glommio --profile quick -- -D warnings
        cargo test -p queen-runtime --features glommio --profile quick --lib --test rt
        programs=()
        build_rust basic test --no-run --features glommio --profile quick --test broker --test backends
        printf 'left out on glommio: %s\n' "${NOT_ON_GLOMMIO[@]}"
        # Each test is a group, so that all run.
        add_rust " on glommio" "$short" is_on_glommio 3>&1 | awk -F '\t' -v OFS='\t' '{ $1 = $2 } 1' >&3
        add_rust " on glommio" "$short" is_on_sqlite
    )
    add_rust " with pauses" "$short QUEEN_TEST_BUDGET=1" is_plain_end_to_end
    add_rust " with 64 shards" "$short QUEEN_DATA_SHARDS=64" is_plain_end_to_end
    for store in sqlite postgres; do add_durability "kills with pauses on $store" "kill --store $store" QUEEN_TEST_BUDGET=1; done
}

prepare_durable() {
    local arguments
    need_releases
    need_kafka_clients
    # Its service does not start without a configuration.
    need_packages patroni python3-etcd
    need_unpacked usr/bin/etcd etcd-server
    add_rust "" "" is_of_part durable
    for arguments in "kill --store "{sqlite,postgres}" --rounds \$((10 + QUEEN_TEST_SHARE_S / 2))" "terminate --cuts \$((50 + 4 * QUEEN_TEST_SHARE_S))" \
        "two-brokers --seconds \$((10 + QUEEN_TEST_SHARE_S / 2))" "standby --rounds \$((3 + QUEEN_TEST_SHARE_S / 30))"; do
        add_durability "${arguments%% \$*}" "$arguments"
    done
}

prepare_cluster() {
    need_releases
    link_client_tests
    need_rembus_broker
    need_engine
    need_unpacked usr/bin/etcd etcd-server
    need_unpacked usr/sbin/nginx nginx
    # The last version that ignores minReadySeconds for parallel pods.
    need_conda "$TARGET/tools/kubernetes" kube-apiserver kubernetes-server=1.33 kubernetes-client=1.33
    add_rust "" "" is_of_part cluster
}

prepare_storage() {
    need_packages btrfs-progs xfsprogs
    need_releases
    need_kafka_clients
    need_seaweedfs
    add_rust " on epoll" "QUEEN_TEST_EPOLL=1" is_on_sqlite
    add_rust " on tmpfs" "TMPDIR=/dev/shm" is_on_sqlite
    add_rust "" "" is_of_part storage
}

prepare_api() {
    local store
    need_packages man-db zsh fish prometheus redis-server
    need_releases
    need_kafka_clients
    need_browser
    need_engine
    "$PYTHON" -m pip install --quiet --disable-pip-version-check "schemathesis==4.*"
    # It needs prompt answers, so it comes before the heavy tests.
    for store in sqlite postgres; do
        add tests/live_client "tests/live_client on $store" "tests/live_client $QUEEN_BIN --store $store --all-forms"
    done
    add_rust "" "" is_of_part api
    # A faster broker has more requests in memory at once.
    programs=()
    build_rust basic test --no-run --release --test broker
    add_rust "" "" is_crowd
    add answers answers "${PYTHON@Q} -m tests.answers --broker $QUEEN_BIN --queen-engine $QUEEN_ENGINE --seed \$QUEEN_TEST_SEED \
        --requests \$((200 + 5 * QUEEN_TEST_SHARE_S)) | sed '1s/^/reached: /'"
}

prepare_kafka() {
    need_releases
    need_kafka_clients
    add_rust "" "" is_of_part kafka
}

prepare_timed() {
    need_packages redis-server xfsprogs
    need_browser
    need_kafka_clients
    need_rembus_broker
    need_seaweedfs
    add_rust "" QUEEN_TEST_TIMED=1 is_timed
}

build_release() {
    cargo build --workspace --locked --release --bins --test broker
}

prepare_capacity() {
    need_kafka_clients
    build_release
}

# Emulation is slow enough with the fastest build.
prepare_kernels() {
    need_packages binutils cpio e2fsprogs qemu-system-x86 valgrind xfsprogs
    build_release
}

prepare_package() {
    need_packages binutils debhelper debootstrap git iproute2 lintian runc strace systemd-container
    ./release
}
