# shellcheck shell=bash
# Stages with their times, for ./test and the scripts in .ci, which run under `set -e`.

failed_stages=()

# stage TITLE COMMAND...: runs a command, and prints how long it took. A failure ends the script.
stage() {
    local title=$1 began=$SECONDS
    shift
    printf '\n== %s\n' "$title"
    "$@"
    printf -- '-- %s: %d s\n' "$title" $((SECONDS - began))
}

# check TITLE COMMAND...: a stage that no later one needs. It runs in a subshell, and its failure waits for `verdict`.
check() {
    # In a condition, the subshell would go on after a command that fails.
    set +e
    (
        set -e
        stage "$@"
    )
    local status=$?
    set -e
    if ((status != 0)); then
        printf -- '-- %s: FAILED\n' "$1"
        failed_stages+=("$1")
    fi
}

# Fails if a check has, and names them.
verdict() {
    ((${#failed_stages[@]} > 0)) || return 0
    printf 'FAILED: %s\n' "${failed_stages[@]}" >&2
    return 1
}

# start_aside COMMAND...: starts a command beside the stages that follow, one at a time. It ends with this shell.
start_aside() {
    aside_log=$(mktemp)
    # A process group of its own, to end it whole.
    set -m
    run_aside "$@" >"$aside_log" 2>&1 </dev/null &
    aside=$!
    set +m
    trap 'kill -- "-$aside" 2>/dev/null || true; rm -f "$aside_log"' EXIT
}

run_aside() {
    set +m
    failed_stages=()
    "$@"
    verdict
}

# wait_for_aside TITLE: waits for that command and prints its output. A failure waits for `verdict`.
wait_for_aside() {
    local began=$SECONDS
    wait "$aside" || failed_stages+=("$1")
    trap - EXIT
    cat "$aside_log"
    rm -f "$aside_log"
    printf -- '-- waiting for %s: %d s\n' "$1" $((SECONDS - began))
}
