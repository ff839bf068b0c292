# shellcheck shell=bash
# What ./test runs, in three tiers. `basic` has the libraries' unit tests and the end-to-end tests on SQLite. `crates` has the
# other Rust tests that need no server, such as simulations. The `rest` completes --all.

readonly LINT_TOOLS=(git shellcheck)

# A Python test that is not in --full and runs for this long hangs. It is ended and named.
readonly HANGS_AFTER_S=420

has_tier() { [[ " ${tiers[*]} " == *" $1 "* ]]; }

# run_tests TIER...: `lints` counts as a tier too.
run_tests() {
    tiers=("$@")
    export QUEEN_BIN="$TARGET/debug/queen"
    need_compilers
    if has_tier rest; then
        if has_tier lints; then need_debian "${LINT_TOOLS[@]}"; else need_debian; fi
        need_go
        # It mostly waits for downloads.
        need_python &
        local installer=$!
        # Also after a failed build, or the next run would meet a half-made environment.
        trap wait EXIT
    fi
    stage "build" build_tiers
    if has_tier rest; then
        wait "$installer"
        shorten_path
    fi

    say "tests"
    begin_jobs
    if has_tier rest; then rest_jobs; fi
    if has_tier basic; then basic_jobs; fi
    note_ignored
    has_tier crates || left_out+=("simulations, fuzzing, the store's suite and the other tests of crates and tools: ./test --all")
    has_tier rest || left_out+=("the published clients of HTTP, Rembus and Kafka, the examples, the other pages, and loom: ./test --all")
    left_out+=("the long forms of fuzzing, simulations, faults and upgrades: ./test --full")
    end_jobs
}

# build_tiers CARGO_FLAGS...
build_tiers() {
    build_rust basic test --no-run "$@" --lib --test broker
    # With a test, the programs get the features of the dev-dependencies too.
    cargo build --workspace --locked "$@" --bins --test broker
    if has_tier crates; then build_rust crates build "$@" --tests; fi
    # Beside --tests, Cargo would ignore --test.
    if has_tier rest; then build_rust rest build "$@" --examples --test client; fi
}

# wanted_job PATH TITLE COMMAND...: a job that has the subject of this path.
wanted_job() {
    if is_wanted "$1"; then job "${@:2}"; fi
}

basic_jobs() {
    # These have no database servers beside them, so one more keeps the cores busy.
    local jobs_max=$((jobs_max + 1))
    wanted_job tests/ephemeral/ "no loss, doubling or reordering in the scenarios of perf/sla" check_scenarios
    wanted_job tests/durability/ "durable queues on SQLite, killed under load" durability kill --store sqlite --rounds 3
    rust_jobs basic
}

# calm_jobs PYTHON_FILE...: runs the tests that a stall would fail, and waits. All other jobs here have the lowest priority.
calm_jobs() {
    # Both the calm tests and live_client mostly wait, so one more keeps the cores busy.
    local jobs_max=$((jobs_max + 1)) file calm_files=()
    for file; do
        if grep -q 'mark\.calm' "$file"; then calm_files+=("$file"); fi
    done
    if ((${#calm_files[@]} > 0)); then job "tests/python, calm" python_tests -vv -rfEs -m "calm and not full" "${calm_files[@]}"; fi
    wanted_job tests/live_client "the published Rust client's own tests, on SQLite" tests/live_client "$QUEEN_BIN" --store sqlite
    wanted_job shards/lib/fabric/ "loom: the ring and the sleep handshake in every order" check_with_loom
    rust_jobs crates nice -n 19
    wanted_job docs/ "examples in comments" nice -n 19 cargo test --workspace --locked --doc --no-fail-fast
    # Compiles them once, and not in each worker.
    ((${#wanted_subjects[@]} > 0)) || job "collecting tests/python" nice -n 19 "$PYTHON" -m pytest -qq -p no:cacheprovider --collect-only tests/python
    if has_tier lints; then job "lints of scripts" nice -n 19 .ci/lint python shell javascript golang; fi
    wait_for_jobs
}

rest_jobs() {
    local jobs_max=$((jobs_max + 1)) file files=()
    for file in tests/python/test_*.py tests/python/*/test_*.py; do
        if is_wanted "$file"; then files+=("$file"); fi
    done
    calm_jobs "${files[@]}"

    # It holds Cargo's lock, which nothing needs from here on.
    if has_tier lints; then job "lints of Rust" nice -n 3 .ci/lint rust documentation; fi
    if ((${#files[@]} > 0)); then job "tests/python" python_tests -vv -rfEs -n 5 -m "not (calm or full)" "${files[@]}"; fi
    rust_jobs rest
    wanted_job tests/durability/ "durable queues on PostgreSQL, killed under load" durability kill --store postgres --rounds 10
    wanted_job tests/durability/ "durable queues with connections that are cut" durability terminate --cuts 50
    wanted_job tests/durability/ "durable queues at two brokers" durability two-brokers --seconds 10 --clocks-apart 3600
    wanted_job docs/ "tests/docs" python_tests -vv -rfEs tests/docs
    wanted_job examples/ "examples: Python, JavaScript and Rust" run_examples
    wanted_job perf/ "the arithmetic of the comparisons" python3 -m unittest discover -q -s perf
}

python_tests() {
    "$PYTHON" -m pytest -q -p no:cacheprovider --timeout "$HANGS_AFTER_S" "$@"
}

durability() {
    "${QUEEN_BIN%/*}/durability" "$@" --broker "$QUEEN_BIN"
}

# Flags of its own, so a directory of its own: nothing else is built twice.
check_with_loom() {
    RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR="$TARGET/loom" nice -n 19 cargo test -p queen-fabric --test loom --profile quick --locked
}

# Starts the broker, and sets `address` and `directory`. Both end with the shell that calls this.
start_broker() {
    local broker
    address=""
    directory=$(mktemp -d)
    env -i PORT=0 QUEEN_BIND_ADDR=127.0.0.1 QUEEN_DATA_DIR="$directory/data" "$QUEEN_BIN" >"$directory/log" 2>&1 &
    broker=$!
    # shellcheck disable=SC2064 # as they are now
    trap "kill $broker; wait $broker; rm -rf '$directory'" EXIT
    until address=$(sed -n 's/.*listening on \([0-9.:]*\).*/\1/p' "$directory/log" 2>/dev/null) && [[ -n $address ]]; do
        kill -0 "$broker" 2>/dev/null || fail "the broker did not start: $(<"$directory/log")"
        sleep 0.1
    done
}

# Runs every example against one broker. Each checks its own results.
run_examples() {
    local example command
    start_broker
    export QUEEN_URL="http://$address" REMBUS_BASE_URL="ws://$address"
    for example in examples/*.*; do
        case $example in
        *.py) command=(env PYTHONPATH=clients/python "$PYTHON" "$example") ;;
        *.mjs) command=(node "$example") ;;
        *.rs) command=("${QUEEN_BIN%/*}/${example%.rs}") ;;
        *) continue ;;
        esac
        say "$example"
        "${command[@]}"
    done
}

# Runs the scenarios without their limits on speed, which only a quiet machine and an optimised build can keep. The limits on
# errors and memory stay, and loadgen checks that every message arrives once, in order and unchanged. The loop is closed,
# because a fixed rate would be a limit on speed too.
check_scenarios() {
    local file
    start_broker
    for file in perf/sla/*.toml; do
        sed -E '/^\[limits\]/,${/^(p[0-9]+|max|rate|server_cpu_us_per_message) /d}' "$file" >"$directory/${file##*/}"
    done
    "${QUEEN_BIN%/*}/loadgen" sla "$directory"/*.toml --target "http://$address" --quiet --closed --duration 1s --warmup 200ms
}
