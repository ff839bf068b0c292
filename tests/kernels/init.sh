#!/bin/busybox sh
# shellcheck shell=dash
# The guest's first process. It runs each line from the second serial port, and answers with the output and the status.

/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link set lo up
for module in /*.ko; do insmod "$module"; done

# One thread emulates all CPUs, so an executor that spins only holds up the others.
export QUEEN_SPIN_US=0 NO_COLOR=1
export QUEEN_BIND_ADDR=127.0.0.1 QUEEN_DATA_DIR=/data/queen QUEEN_BODY_FILE_BYTES=4194304

# start TEXT COMMAND...: starts a server, and prints its process id once it has logged the text.
start() {
    local text="$1" log
    shift
    log=$(mktemp /tmp/log.XXXXXX)
    "$@" >"$log" 2>&1 &
    until grep -q "$text" "$log"; do
        kill -0 $! || { cat "$log" && return 1; }
        sleep 0.3
    done
    echo $!
}

# threads PID: for each thread its id, its name, the CPUs that it may use, and the last one that it has used.
threads() {
    local task files=
    for task in /proc/"$1"/task/*; do files="$files $task/stat $task/status"; done
    # A thread may end meanwhile.
    echo "$files" | xargs cat 2>/dev/null |
        awk '/^[0-9]+ / {id = $1; last = $39} /^Name/ {name = $2} /^Cpus_allowed_list/ {print id, name, $2, last}'
}

# bounded SECONDS COMMAND...: as timeout, for a command that no signal may end. Then it shows who waits in the kernel.
bounded() {
    local deadline=$(($(date +%s) + $1))
    shift
    "$@" &
    while [ -d /proc/$! ]; do
        [ "$(date +%s)" -lt $deadline ] || { echo "it does not end" && blocked_threads && return 1; }
        sleep 0.1
    done
    wait $!
}

# The name and the kernel's stack of each thread in uninterruptible sleep.
blocked_threads() {
    grep -ls ') D ' /proc/[0-9]*/task/*/stat | while read -r file; do
        sed 's/.* //; s/+.*//' "${file%/*}/comm" "${file%/*}/stack" | xargs
    done
}

exec </dev/ttyS1 >/dev/ttyS1 2>&1
stty raw -echo
# In a subshell, because this one's reads and writes fail if a child stops or ends meanwhile.
while line=$(printf '\n@status %d\n' $? >&2 && head -n 1); do
    eval "$line" </dev/null
done
