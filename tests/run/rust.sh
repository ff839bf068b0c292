# shellcheck shell=bash
# The Rust tests: builds their programs, and runs of each what is wanted.
#
# A test that is not ignored has the tier of its program. An ignored one names the command that runs it at the end of its
# reason, and belongs to the `rest` if that is `./test --all`.

# For each program: the path of its source, its package's directory, its file and its tier, between tabs.
programs=()
# The numbers of ignored tests that do not run, by their reasons.
declare -A ignored_counts=()

# build_rust TIER CARGO_ARGUMENTS...: builds programs of tests, and gives this tier to those that have none yet.
# Always for the whole workspace, or Cargo would choose other features and build everything again.
build_rust() {
    local messages root
    root=$(pwd -P)
    messages=$(cargo "${@:2}" --workspace --locked --message-format json-render-diagnostics)
    local pattern='.*"manifest_path":"([^"]*)/Cargo.toml".*"src_path":"([^"]*)".*"test":true\},"features".*"executable":"([^"]*)".*'
    local source package program count_before=${#programs[@]}
    # In reverse, the end-to-end tests come first, which take longest.
    while IFS=$'\t' read -r source package program; do
        [[ ${programs[*]} != *$'\t'"$program"$'\t'* ]] || continue
        source=${source#"$root/"}
        source=${source%.rs} source=${source%/main} source=${source%/lib}
        programs+=("$source"$'\t'"$package"$'\t'"$program"$'\t'"$1")
    done < <(sed -En "s#$pattern#\\2\\t\\1\\t\\3#p" <<<"$messages" | LC_ALL=C sort -r)
    ((${#programs[@]} > count_before)) || fail "cargo ${*:2} named no new program of tests"
}

list_tests() {
    "$@" --list --format terse | sed -n 's/: test$//p'
}

# list_with_reasons PROGRAM: a line for each test, with its name and, if it is ignored, the reason. Only a run prints those.
list_with_reasons() {
    local all names
    all=$(list_tests "$1") || fail "$1 cannot list its tests"
    mapfile -t names < <(list_tests "$1" --ignored)
    grep -vFx -f <(printf '%s\n' "" "${names[@]}") <<<"$all" || true
    ((${#names[@]} == 0)) || "$1" --exact "${names[@]}" |
        sed -En 's/ignored$/ignored, without a reason/; s/^test ([^ ]*) .*\.\.\. ignored, /\1 /p'
}

# rust_jobs TIER WRAPPER...: starts a job for each program that has wanted tests of this tier.
rust_jobs() {
    local tier=$1 entry source package program program_tier
    for entry in "${programs[@]}"; do
        IFS=$'\t' read -r source package program program_tier <<<"$entry"
        local tests name reason its_tier chosen=() flags=()
        tests=$(list_with_reasons "$program")
        while read -r name reason && [[ -n $name ]]; do
            case $reason in
            *"./test --all") its_tier=rest ;;
            "") its_tier=$program_tier ;;
            *"./test --full") its_tier=full ;;
            *) fail "no command runs the ignored test $name of $source: $reason" ;;
            esac
            local path="$source/${name//:://}"
            is_wanted "${path%/*}/" || continue
            if [[ $its_tier == "$tier" ]]; then
                chosen+=("$name")
            elif [[ -n $reason && $tier == "${tiers[0]}" ]] && ! has_tier "$its_tier"; then
                ignored_counts[$reason]=$((${ignored_counts[$reason]-0} + 1))
            fi
        done <<<"$tests"
        ((${#chosen[@]} > 0)) || continue
        if [[ $tier == rest ]]; then flags=(--include-ignored); fi
        job "$source${flags:+ (--all)}" "${@:2}" env -C "$package" "$program" "${flags[@]}" --test-threads 4 --exact "${chosen[@]}"
    done
}

# Adds the ignored tests that did not run to what was left out.
note_ignored() {
    local reason
    mapfile -t -O "${#left_out[@]}" left_out < <(
        for reason in "${!ignored_counts[@]}"; do printf '%4d in Rust, %s\n' "${ignored_counts[$reason]}" "$reason"; done | sort -rn
    )
}
