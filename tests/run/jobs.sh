# shellcheck shell=bash
# Runs commands side by side, shows their progress, and counts their tests. Call `begin_jobs`, `job` for each, and `end_jobs`.

# Each job runs several tests at once.
jobs_max=2
readonly PROGRESS_EVERY_S=20
# A job that prints nothing for this long hangs, and is ended. Rust's and Python's tests have named the culprit by then.
readonly SILENCE_MAX_S=${QUEEN_TEST_SILENCE_MAX_S:-600}
# Of Rust's harness, live_client and pytest.
readonly CLOSING_LINE='^(test result: |live client: |=+ [0-9])'

# The running jobs, by process id.
declare -A job_titles=() job_logs=() job_starts_s=()
passed=0 failed=0 failures=() left_out=() times=()

begin_jobs() {
    logs=$(mktemp -d -t queen-test-logs.XXXXXX)
    progress_at_s=$SECONDS
    mkfifo "$logs/never"
    exec {never}<>"$logs/never"
    rm "$logs/never"
    trap stop_jobs EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
}

# job TITLE COMMAND...: starts a command as soon as there is room for it. Its output is shown if it fails.
job() {
    while ((${#job_titles[@]} >= jobs_max)); do watch_jobs; done
    local log
    log=$(mktemp -p "$logs" "${1//[^a-zA-Z0-9]/-}.XXX")
    # A process group of its own, to end it whole.
    set -m
    (
        set +m
        TIMEFORMAT='CPU: %0U + %0S'
        time "${@:2}"
    ) >"$log" 2>&1 &
    set +m
    job_titles[$!]=$1 job_logs[$!]=$log job_starts_s[$!]=$SECONDS
}

wait_for_jobs() {
    while ((${#job_titles[@]} > 0)); do watch_jobs; done
}

# Waits for all jobs and prints the result. Fails if a test has, or if none ran.
end_jobs() {
    wait_for_jobs
    if ((${#times[@]} > 0)); then
        say "where the time went; jobs run side by side, and their CPU time leaves PostgreSQL out"
        printf '%s\n' "${times[@]}" | sort -rn
    fi
    if ((${#left_out[@]} > 0)); then
        say "left out"
        printf '%s\n' "${left_out[@]}"
    fi
    if ((failed > 0)); then
        say "failed; the logs are in $logs"
        printf '%s\n' "${failures[@]}"
    fi
    say "done in $SECONDS s"
    echo "$passed passed, $failed failed"
    ((failed == 0 && passed > 0))
}

stop_jobs() {
    local pid
    for pid in "${!job_titles[@]}"; do kill -TERM -- "-$pid" 2>/dev/null || true; done
    if ((${#job_titles[@]} > 0)); then
        say "interrupted; the logs are in $logs"
    elif ((failed == 0)); then
        rm -rf "$logs"
    fi
}

watch_jobs() {
    local pid
    # As `sleep`, without a process each time.
    read -rt 0.1 -u "$never" || true
    for pid in "${!job_titles[@]}"; do
        kill -0 "$pid" 2>/dev/null || finish_job "$pid"
    done
    ((SECONDS - progress_at_s >= PROGRESS_EVERY_S || SECONDS - progress_at_s > SILENCE_MAX_S)) || return 0
    progress_at_s=$SECONDS
    for pid in "${!job_titles[@]}"; do
        local log=${job_logs[$pid]} finished
        if (($(date +%s) - $(stat -c %Y "$log") > SILENCE_MAX_S)); then
            echo "ended, because it has printed nothing for $SILENCE_MAX_S s" >>"$log"
            kill -KILL -- "-$pid" 2>/dev/null || true
        fi
        finished=$(grep -cE '^test .* \.\.\. (ok|FAILED)|\] (PASSED|FAILED|XFAIL) ' "$log") || finished=""
        printf '...    %s: %s%d s\n' "${job_titles[$pid]}" "${finished:+$finished tests so far, }" $((SECONDS - job_starts_s[$pid]))
        grep -aE '^test .* \.\.\. FAILED|\] (FAILED|ERROR) ' "$log" || true
    done
}

# count WORD LOG: the sum of the numbers before this word in the closing lines.
count() {
    local number sum=0
    while read -r number _; do
        sum=$((sum + number))
    done < <(grep -aE "$CLOSING_LINE" "$2" | grep -oE "[0-9]+ $1")
    echo "$sum"
}

finish_job() {
    local title=${job_titles[$1]} log=${job_logs[$1]} took_s=$((SECONDS - job_starts_s[$1])) status=0
    wait "$1" 2>/dev/null || status=$?
    # What it has left behind.
    kill -KILL -- "-$1" 2>/dev/null || true
    unset "job_titles[$1]" "job_logs[$1]" "job_starts_s[$1]"

    local good bad unable skipped cpu_s
    if ((took_s >= 10)); then
        cpu_s=$(sed -n 's/^CPU: //p' "$log" | tail -n 1)
        times+=("$(printf '%5d s, %4d s of CPU: %s' "$took_s" "$((cpu_s))" "$title")")
    fi
    good=$(count passed "$log")
    if ((status == 0 && good == 0)); then
        # A command that counts no tests is one. One that counts them has to run some.
        if grep -qaE "$CLOSING_LINE" "$log"; then status=1; else good=1; fi
    fi
    # The lines of queen_testing::leave_out, whose tests pass, and of pytest, whose tests do not.
    mapfile -t unable < <(sed -n 's/^left out: //p' "$log" | sort -u)
    mapfile -t skipped < <(sed -n 's/^SKIPPED //p' "$log")
    left_out+=("${unable[@]}" "${skipped[@]}")
    good=$((good - ${#unable[@]}))
    passed=$((passed + good))
    if ((status == 0)); then
        printf 'ok     %s: %d passed, %d s\n' "$title" "$good" "$took_s"
        # Of the linters' stages, and of Python's slowest files.
        sed -En 's/^(--|time:) /         /p' "$log" | sed -n 1,12p
        return
    fi

    bad=$(count '(failed|error)' "$log")
    failed=$((failed + (bad > 0 ? bad : 1)))
    printf 'FAILED %s: exit status %d, %d s\n' "$title" "$status" "$took_s"
    grep -avE '^test .* \.\.\. ok$|\] (PASSED|XFAIL) |^tests/.*::.* $|^$' "$log" || true
    failures+=("$title")
    mapfile -t -O "${#failures[@]}" failures < <(sed -En 's/^test (.*) \.\.\. FAILED$/  \1/p; s/^(FAILED|ERROR) (tests.*)/  \2/p' "$log")
}
