# shellcheck shell=bash
# Stages with their times, for ./test and the scripts in .ci, which run under `set -e`.

failed_stages=()

say() { printf '\n== %s\n' "$*"; }

fail() {
    printf 'test: %s\n' "$*" >&2
    exit 1
}

# has_tools DIRECTORY WORD...: whether its file `installed` has these words. If not, the directory is removed.
has_tools() {
    [[ -f $1/installed && $(<"$1/installed") == "${*:2}" ]] && return
    rm -rf "$1"
    return 1
}

# stage TITLE COMMAND...: runs a command, and prints how long it took. A failure ends the script.
stage() {
    local title=$1 began=$SECONDS
    shift
    say "$title"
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
