# shellcheck shell=bash
# The subjects of ./test SUBJECT. Every test of --all has exactly one, which follows from its path.

readonly SUBJECTS="\
ephemeral  ephemeral queues, request and reply
durable    durable queues, groups, dead letters, keys, timers, locks and the spool
jobs       what job queues need: delays, bounds, headers, streams, waiting for locks; and binary bodies
storage    the store on SQLite and PostgreSQL, files, backup, encryption and tiering
mesh       several brokers
rembus     Rembus components
kafka      the Kafka port, with the cases that also run against the facade
facade     queen-kafka, alone and as the broker's child
access     users, rules, tokens, roles, tenants and TLS
clients    our own and the published clients of the HTTP API, and the examples
operator   the command, the doctor, the dashboard, health, metrics and deployment files
http       the HTTP API as a whole: parsers, hostile input, limits and memory
runtime    executors, drivers and lanes
tools      loadgen, the benchmarks' scripts and the helpers of tests
docs       the pages, the reference and the examples in comments"

# All, if this is empty.
wanted_subjects=()

choose_subjects() {
    local name
    for name; do
        [[ $name =~ ^[a-z]+$ && $'\n'$SUBJECTS == *$'\n'"$name "* ]] ||
            wrong_usage "there is no subject '$name'; the subjects are: $(cut -d ' ' -f 1 <<<"$SUBJECTS" | xargs)"
    done
    wanted_subjects=("$@")
}

# find_subject PATH: sets `subject` to that of the tests in this file or Rust module.
find_subject() {
    case $1 in
    loadgen/* | perf/* | */testing/* | tests/runner/* | tests/layers/*) subject=tools ;;
    docs/* | tests/docs/* | */readme/* | */reference/*) subject=docs ;;
    clients/* | tests/python/clients/*) subject=clients ;;
    tests/python/jobs/*) subject="jobs" ;;
    *facade* | src/child/*) subject=facade ;;
    *rembus* | */links/* | */values/* | */component/*) subject=rembus ;;
    *kafka*) subject=kafka ;;
    examples/* | tests/client/* | tests/live_client | */test_client.py | */test_dying_clients.py | */test_pipeline.py) subject=clients ;;
    */mesh/* | */cluster/* | */peer/* | */peers/* | */test_cluster.py | */test_rolling_restart.py) subject=mesh ;;
    shards/store/* | shards/lib/sqlite/* | shards/lib/postgres/* | */bucket/* | */storage/* | */database/* | */full_disk/* | */failed_sync/* | */old_snapshot/*) subject=storage ;;
    */log/* | */model/* | */durab* | */consumer_groups/* | */dead_letters/* | */exactly_once/* | */restart/* | */shared_lists/*) subject=durable ;;
    */ephemeral/* | */request_reply/* | */parked/* | */round_trips/*) subject=ephemeral ;;
    tests/python/access/* | */auth/* | */jwks/* | */tenants/* | */secrets/* | */tls/* | */test_tls.py) subject=access ;;
    src/* | */operator* | */lib/input/* | */doctor/* | */boot/* | */health/* | */observability/* | */slow/*) subject=operator ;;
    */runtime/* | */coop/* | */fabric/* | */drivers/*) subject=runtime ;;
    *) subject=http ;;
    esac
}

is_wanted() {
    local subject
    find_subject "$1"
    ((${#wanted_subjects[@]} == 0)) || [[ " ${wanted_subjects[*]} " == *" $subject "* ]]
}
