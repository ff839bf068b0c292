# shellcheck shell=bash
# Stages with their times, for ./test and the scripts in .ci.

# stage TITLE COMMAND...: runs a command, and prints how long it took. Under `set -e` a failure ends the script.
stage() {
    local title=$1 began=$SECONDS
    shift
    printf '\n== %s\n' "$title"
    "$@"
    printf -- '-- %s: %d s\n' "$title" $((SECONDS - began))
}

# start_aside NICENESS COMMAND...: starts a command that gets the CPU time that the tests leave while they wait. It is for
# compilers: tests themselves could miss their deadlines. It ends with this shell.
start_aside() {
    aside_log=$(mktemp)
    # A process group of its own, to end it whole.
    set -m
    nice -n "$@" >"$aside_log" 2>&1 </dev/null &
    aside=$!
    set +m
    trap 'kill -- "-$aside" 2>/dev/null || true; rm -f "$aside_log"' EXIT
}

# Waits for that command, prints its output, and fails if it has failed.
wait_for_aside() {
    local status=0
    wait "$aside" || status=$?
    trap - EXIT
    cat "$aside_log"
    rm -f "$aside_log"
    return "$status"
}
