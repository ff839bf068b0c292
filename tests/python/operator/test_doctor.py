"""`queen doctor` on recorded hosts, on directories, on this machine and on a running broker."""

import json
import os
import re
import resource
import subprocess
import sys

import pytest
from conftest import TIMEOUT_S, Broker

from perf.lib.place import ROOT

HOSTS = ROOT / "shards/lib/doctor/hosts"
CPU = "/sys/devices/system/cpu"
CLOCK = "/sys/devices/system/clocksource/clocksource0"
WRITE = re.compile(r"echo (\S+) \| sudo tee (?:-a )?([\w/{}.,]+)")
EVERY_THREAD = {"QUEEN_DATA_CPUS": "0-5", "QUEEN_MESH_CPU": "6", "QUEEN_STORE_CPU": "7"}
ALL_LAPTOP_CPUS = f"{CPU}/cpu{{0-7}}"


def doctor(*arguments, before=(), **settings):
    command = [*before, os.environ["QUEEN_BIN"], "doctor", *map(str, arguments)]
    return subprocess.run(
        command, env=settings, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )


def examine(*arguments, **options):
    """The checks by name. The exit code has to be that of the worst."""
    ended = doctor(*arguments, **options)
    assert ended.stdout, ended.stderr
    report = json.loads(ended.stdout)
    worst = max({"warn": 1, "fail": 2}.get(check["status"], 0) for check in report["checks"])
    assert (ended.returncode, report["status"]) == (worst, ["ok", "warn", "fail"][worst])
    return {check["name"]: check for check in report["checks"]}


def with_status(checks, status):
    return {name for name, check in checks.items() if check["status"] == status}


def files_of(host):
    """The files of a recording by their paths, with the lists of CPUs expanded."""
    files = {}
    for line in (HOSTS / host).read_text().splitlines():
        if not line.startswith("#"):
            pattern, content = line.split(":", 1)
            for path in expanded(pattern):
                files[path] = f"{files[path]}\n{content}" if path in files else content
    return files


def expanded(pattern):
    found = re.fullmatch(r"(.*)\{(.*)\}(.*)", pattern)
    if not found:
        return [pattern]
    ranges = [part.split("-") for part in found[2].split(",")]
    return [f"{found[1]}{cpu}{found[3]}" for part in ranges for cpu in range(int(part[0]), int(part[-1]) + 1)]


def save(tmp_path, files):
    path = tmp_path / "host.txt"
    path.write_text("".join(f"{name}:{line}\n" for name, text in files.items() for line in text.split("\n")))
    return path


def changed(tmp_path, host, changes):
    """A recording with other files. `None` removes one."""
    files = files_of(host) | {path: text for pattern, text in changes.items() for path in expanded(pattern)}
    return save(tmp_path, {path: text for path, text in files.items() if text is not None})


def follow(commands, files, settings):
    """Does to a recording what the commands would do to its host. bash only expands their paths."""
    for command in commands:
        settings.update(re.findall(r"(QUEEN_\w+)=(\S*)", command))
        if write := WRITE.fullmatch(command):
            paths = subprocess.run(["bash", "-c", f"echo {write[2]}"], capture_output=True, text=True, check=True)
            for path in paths.stdout.split():
                assert path in files or f"{path}@exists" in files, f"{command}: there is no {path}"
                files[path] = write[1]
        elif sysctl := re.fullmatch(r"sudo sysctl (\S+)=(\d+)", command):
            files["/proc/sys/" + sysctl[1].replace(".", "/")] = sysctl[2]
        elif taskset := re.fullmatch(r"taskset -c (\S+) queen", command):
            files["/proc/self/status"] = f"Cpus_allowed_list:\t{taskset[1]}"


@pytest.mark.parametrize(
    ("host", "changes", "has"),
    [
        ("laptop.txt", {}, "data on CPUs 0-1, mesh on 2, store on 3"),
        ("laptop.txt", {"/proc/self/status": "Cpus_allowed_list:\t0-1,4-5"}, "data on CPUs 0-1, mesh in shard 0, store in shard 1"),
        ("two-sockets.txt", {}, "mesh on 19, store on 21"),
        ("two-sockets.txt", {"queen/memory_max_bytes": str(96 << 20)}, "data on CPUs 3,5,7, mesh on 19, store on 21"),
    ],
)
def test_the_default_cores_get_no_warning(tmp_path, host, changes, has):
    checks = examine("--from", changed(tmp_path, host, changes | {"/proc/sys/kernel/numa_balancing": "0"}))
    assert {"cores", "hyperthreads", "numa"} <= with_status(checks, "ok")
    assert checks["cores"]["has"].endswith(has)


def test_a_laptop_with_a_role_on_every_thread_shares_its_cores_saves_power_and_sleeps_deeply():
    checks = examine("--from", HOSTS / "laptop.txt", **EVERY_THREAD)
    assert with_status(checks, "warn") == {"hyperthreads", "interrupts", "governor", "c-states"}
    assert not with_status(checks, "unknown") | with_status(checks, "fail")
    assert checks["cores"]["has"] == "data on CPUs 0-5, mesh on 6, store on 7"
    assert checks["hyperthreads"]["commands"] == ["export QUEEN_DATA_CPUS=0-1 QUEEN_MESH_CPU=2 QUEEN_STORE_CPU=3"]
    assert "powersave of intel_pstate, which follows the load" in checks["governor"]["has"]
    assert checks["governor"]["commands"] == [f"echo performance | sudo tee {CPU}/cpu{{0..7}}/cpufreq/scaling_governor"]
    assert checks["c-states"]["has"] == "down to C10, which takes 890 µs to leave"
    assert checks["c-states"]["commands"] == [f"echo 1 | sudo tee {CPU}/cpu{{0..7}}/cpuidle/state{{3..8}}/disable"]
    assert checks["interrupts"]["has"].startswith("on data cores: i915, xhci_hcd; 2 that the kernel manages")
    assert checks["interrupts"]["commands"] == [
        "echo IRQBALANCE_BANNED_CPULIST=0-5 | sudo tee -a /etc/default/irqbalance",
        "sudo systemctl restart irqbalance",
        "echo 6-7 | sudo tee /proc/irq/{126,130}/smp_affinity_list",
    ]


def test_a_virtual_machine_is_not_blamed_for_what_its_host_decides():
    checks = examine("--from", HOSTS / "vm.txt")
    assert with_status(checks, "notApplicable") == {"governor", "c-states", "interrupts"}
    assert len(with_status(checks, "ok")) == len(checks) - 3
    assert checks["cores"]["has"] == "data on CPUs 0-1, mesh in shard 0, store in shard 1"


def test_on_two_sockets_the_broker_is_sent_to_whole_cores_beside_the_network_card():
    checks = examine("--from", HOSTS / "two-sockets.txt", QUEEN_DATA_CPUS="0-85", QUEEN_MESH_CPU="86", QUEEN_STORE_CPU="87")
    assert with_status(checks, "warn") == {"hyperthreads", "numa", "interrupts", "governor", "c-states"}
    assert checks["numa"]["has"] == "executors on nodes 0-3 of 4 nodes, eth0 on node 1, the mesh and the store on different nodes, balancing is on"
    settings = "QUEEN_DATA_CPUS=3,5,7,9,11,13,15,17 QUEEN_MESH_CPU=19 QUEEN_STORE_CPU=21"
    assert checks["hyperthreads"]["commands"] == [
        f"printf '%s\\n' {settings} | sudo tee -a /etc/queen/queen.env", "sudo systemctl restart queen.service",
    ]
    assert checks["numa"]["commands"] == [*checks["hyperthreads"]["commands"], "sudo sysctl kernel.numa_balancing=0"]
    # C3 is off already.
    assert checks["c-states"]["commands"] == [f"echo 1 | sudo tee {CPU}/cpu{{0..87}}/cpuidle/state4/disable"]
    placed = examine("--from", HOSTS / "two-sockets.txt", **dict(word.split("=") for word in settings.split()))
    assert placed["interrupts"]["commands"] == ["echo 1,45 | sudo tee /proc/irq/{60..61}/smp_affinity_list"]


@pytest.mark.parametrize(("host", "allowed"), [("laptop.txt", "0-7"), ("laptop.txt", "0-1,4-5"), ("two-sockets.txt", "0-87")])
def test_after_its_commands_the_doctor_finds_nothing(tmp_path, host, allowed):
    files, settings, followed = files_of(host) | {"/proc/self/status": f"Cpus_allowed_list:\t{allowed}"}, {}, []
    while found := [check for check in examine("--from", save(tmp_path, files), **settings).values() if check["commands"]]:
        assert found[0]["name"] not in followed, found[0]
        followed.append(found[0]["name"])
        follow(found[0]["commands"], files, settings)
    assert len(followed) >= 3


def limits(files="524288", locked="8388608"):
    return f"Max open files 1024 {files} files\nMax locked memory {locked} {locked} bytes"


def cpufreq(driver, governor, preference):
    files = {"scaling_driver": driver, "scaling_governor": governor, "energy_performance_preference": preference}
    return {f"{ALL_LAPTOP_CPUS}/cpufreq/{name}": value for name, value in files.items()}


QUIET = {"/proc/irq/126/smp_affinity_list": "6", "/proc/irq/130/smp_affinity_list": "7"}
REFUSED = {"queen/ring": "Operation not permitted (os error 1)"}
FILTERED = {"/proc/self/status": "Cpus_allowed_list:\t0-7\nSeccomp:\t2", "queen/runner": "container"}
NEW_KERNEL = {"queen/kernel": "6.14", "/proc/self/limits": limits(locked="65536")}
MEMORY = {"queen/memory_max_bytes": str(1 << 30), "queen/memory_needed_bytes": str(2 << 30)}
CASES = [
    ("cores", "fail", "CPU 8 of", {"queen/setting/QUEEN_DATA_CPUS": "7-8"}),
    ("cores", "warn", "several roles on CPU 1", {"queen/setting/QUEEN_MESH_CPU": "1", "queen/setting/QUEEN_STORE_CPU": "1"}),
    ("cpu-quota", "warn", "--cpuset-cpus 0-1", {"queen/cpu_quota": "2", "queen/runner": "container"}),
    ("cores", "ok", "data on CPUs 0-2,", {"queen/cpu_quota": "3", f"{CPU}/isolated": "0-7"}),
    ("cores", "ok", "data on CPUs 1-3,", {"queen/cpu_quota": "3", "/sys/fs/cgroup/cpuset.cpus.isolated": "1-3,5-7"}),
    ("cores", "warn", "taskset -c 0-2,4-6 queen", {"queen/taken_cpus": "7"}),
    ("cpu-quota", "ok", "8 of 8", {"queen/cpu_quota": "8"}),
    ("hyperthreads", "notApplicable", "not pinned", {"queen/cpu_quota": "2"}),
    ("governor", "ok", "amd-pstate-epp", cpufreq("amd-pstate-epp", "powersave", "performance")),
    ("governor", "warn", "lowest frequency", cpufreq("amd-pstate", "powersave", None)),
    ("governor", "warn", "/energy_performance_preference", cpufreq("intel_cpufreq", "performance", "balance_power")),
    ("governor", "unknown", "there is no", cpufreq(None, None, None)),
    ("c-states", "ok", "C1E", {"/dev/cpu_dma_latency": "10"}),
    ("c-states", "ok", "POLL", {f"{ALL_LAPTOP_CPUS}/power/pm_qos_resume_latency_us": "n/a"}),
    ("c-states", "unknown", "tuned", {"queen/runs/tuned": "yes"}),
    ("interrupts", "warn", "irqbalance may", QUIET),
    ("interrupts", "ok", "cannot be moved", QUIET | {"/etc/default/irqbalance": 'IRQBALANCE_BANNED_CPUS="00,0000003f"'}),
    ("interrupts", "warn", "sed -i", QUIET | {"/etc/default/irqbalance": "IRQBALANCE_BANNED_CPUS=1"}),
    ("interrupts", "warn", "export QUEEN_DATA_CPUS=0-1", {"queen/setting/QUEEN_DATA_CPUS": "0-7"}),
    ("interrupts", "unknown", "no device", {"/proc/interrupts": ""}),
    ("clock-source", "ok", "kvm-clock", {f"{CLOCK}/current_clocksource": "kvm-clock"}),
    ("clock-source", "ok", "hyperv", {f"{CLOCK}/current_clocksource": "hyperv_clocksource_tsc_page"}),
    ("clock-source", "ok", "arch_sys", {f"{CLOCK}/current_clocksource": "arch_sys_counter"}),
    ("clock-source", "warn", "echo tsc |", {f"{CLOCK}/current_clocksource": "hpet"}),
    ("clock-source", "warn", "dmesg", {f"{CLOCK}/current_clocksource": "hpet", f"{CLOCK}/available_clocksource": "hpet"}),
    ("open-files", "warn", "--nofile=524288", {"/proc/self/limits": limits(files="4096")}),
    ("open-files", "fail", "--nofile=600256", {"queen/setting/QUEEN_HTTP_MAX_CONNECTIONS": "600000"}),
    ("locked-memory", "warn", "LimitMEMLOCK=8388608", NEW_KERNEL | {"queen/runner": "unit queen.service"}),
    ("locked-memory", "warn", "prlimit", NEW_KERNEL | {"queen/runner": "unit queen; true"}),
    ("locked-memory", "notApplicable", "6.8", {"/proc/self/limits": limits(locked="65536")}),
    ("somaxconn", "warn", "net.core.somaxconn=4096", {"/proc/sys/net/core/somaxconn": "128"}),
    ("memory", "warn", "MemoryMax=2048M", MEMORY | {"queen/runner": "unit queen.service"}),
    ("io-uring", "warn", "io_uring_disabled=0", REFUSED | {"/proc/sys/kernel/io_uring_disabled": "2"}),
    ("io-uring", "warn", "seccomp=deploy/seccomp.json", REFUSED | FILTERED),
    ("io-uring", "fail", "5.10 is too old", REFUSED | {"queen/kernel": "5.10", "queen/setting/QUEEN_IO": "io_uring"}),
    ("io-uring", "warn", "5.15 is old", {"queen/kernel": "5.15"}),
    ("sync", "warn", "p99 31.00 ms", {"queen/sync/count_p50_p99_max_us": "90 20000 31000 31000"}),
    ("sync", "fail", "tmpfs is memory", {"queen/sync/file_system": "tmpfs"}),
    ("sync", "warn", "nfs is a network", {"queen/sync/file_system": "nfs", "queen/sync/count_p50_p99_max_us": None}),
    ("sync", "unknown", "btrfs skips", {"queen/sync/file_system": "btrfs"}),
]


@pytest.mark.parametrize(("name", "status", "text", "changes"), CASES, ids=[" ".join(case[:3]) for case in CASES])
def test_a_check_tells_its_cases_apart(tmp_path, name, status, text, changes):
    check = examine("--from", changed(tmp_path, "laptop.txt", changes))[name]
    assert check["status"] == status, check
    assert text in "\n".join([check["has"], *check["commands"]]), check


def test_what_cannot_be_read_is_unknown(tmp_path):
    checks = examine("--from", save(tmp_path, {f"{CPU}/online": "0-7"}))
    assert with_status(checks, "unknown") == set(checks) - {"cores"}


def test_a_directory_gives_what_its_recording_gives_and_the_recording_has_only_what_was_needed(tmp_path):
    files = {path: text for path, text in files_of("laptop.txt").items() if path[0] == "/" and "@" not in path}
    files |= {"/proc/77/comm": "irqbalance", "/proc/78/comm": "private", "/proc/sys/kernel/osrelease": "6.8.0-private"}
    files |= {"/etc/default/irqbalance": "# private", "/proc/self/status": "Name:\tprivate\nCpus_allowed_list:\t0-7"}
    root = tmp_path / "root"
    for path, text in files.items():
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (root / path[1:]).write_text(text + "\n")
    checks, recorded = examine("--from", root), examine("--from", HOSTS / "laptop.txt")
    assert {name for name in checks if checks[name] != recorded[name]} == {"cpu-quota", "memory", "io-uring", "sync"}

    (root / "proc/irq/130/smp_affinity_list").chmod(0o444)
    checks = examine("--from", root, **EVERY_THREAD)
    assert "on data cores: xhci_hcd; 3 that" in checks["interrupts"]["has"]
    recording = doctor("--from", root, "--record", **EVERY_THREAD).stdout
    assert "private" not in recording and f"{ALL_LAPTOP_CPUS}/cpufreq/scaling_governor:powersave\n" in recording
    (tmp_path / "again.txt").write_text(recording)
    assert examine("--from", tmp_path / "again.txt", **EVERY_THREAD) == checks


FIRST_BROKER = {"queen": "0-7", "queen-data-0": 0, "queen-data-1": 1, "queen-mesh": 6, "queen-store": 7}


@pytest.mark.parametrize(("data", "parent", "second", "has"), [
    ("2-3", 1, {}, "another broker or facade on CPUs 6-7"),
    ("0-1", 1, {}, "data on CPUs 0-1"),
    ("0-1", 1, {"queen-data-0": 2, "queen-store": 7}, "another broker or facade on CPU 7"),
    ("0-1", 1, {"queen-data-0": "0-7", "other": 1}, "data on CPUs 0-1"),
    ("0-1", 1, {"queen-kafka-0": 1}, "another broker or facade on CPU 1"),
    ("0-1", 100, {"queen-kafka-0": 1}, "data on CPUs 0-1"),
])
def test_executors_of_other_processes_on_the_same_cpus_are_found(tmp_path, data, parent, second, has):
    files = {"proc/self/status": "Cpus_allowed_list:\t0-7"}
    for pid, ppid, threads in (100, 1, FIRST_BROKER), (200, parent, second):
        for thread, (name, cpus) in enumerate(threads.items(), pid):
            files[f"proc/{pid}/task/{thread}/status"] = f"Name:\t{name}\nPPid:\t{ppid}\nCpus_allowed_list:\t{cpus}"
    for path, text in files.items():
        (tmp_path / path).parent.mkdir(parents=True)
        (tmp_path / path).write_text(text)
    (tmp_path / "host.txt").write_text(doctor("--from", tmp_path, "--record", QUEEN_DATA_CPUS=data).stdout)
    for host in tmp_path, tmp_path / "host.txt":
        assert examine("--from", host, QUEEN_DATA_CPUS=data)["cores"]["has"].startswith(has)


def test_on_this_machine_syncs_are_timed_and_nothing_is_made(tmp_path):
    recording = doctor("--record", QUEEN_DATA_DIR=tmp_path / "not/yet").stdout
    assert not list(tmp_path.iterdir()) and str(tmp_path) not in recording
    (tmp_path / "host.txt").write_text(recording)
    has = examine("--from", tmp_path / "host.txt")["sync"]["has"]
    assert "not there yet" in has and re.search(r"p50 [\d.]+ ms|is memory", has)
    assert examine(QUEEN_DATA_DIR=tmp_path / "host.txt")["sync"]["has"] == "QUEEN_DATA_DIR is not a directory"


def test_a_filter_that_forbids_io_uring_is_found():
    before = [sys.executable, ROOT / "tests/without_io_uring.py"]
    checks = examine(before=before, PG_HOST="127.0.0.1")
    assert checks["io-uring"]["status"] == "warn" and "under a seccomp filter" in checks["io-uring"]["has"]
    assert checks["sync"]["status"] == "notApplicable"


def test_a_running_broker_is_examined_with_its_own_settings_and_limits(tmp_path):
    cpu = max(os.sched_getaffinity(0))
    with Broker(tmp_path, settings={"QUEEN_DATA_CPUS": str(cpu), "QUEEN_MESH_CPU": str(cpu)}) as broker:
        pid = broker.pid
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (1000, 1000))
        checks = examine("--pid", pid)
        assert checks["cores"]["has"] == f"several roles on CPU {cpu}"
        assert checks["open-files"]["has"].startswith("1000, for ")
        assert checks["io-uring"]["has"].startswith("it works") == (broker.get("/status")["io"] == "io_uring")
        assert re.search(r"p50 [\d.]+ ms|is memory", checks["sync"]["has"]) and "not there" not in checks["sync"]["has"]
    assert f"there is no process {pid}" in doctor("--pid", pid).stderr
    assert "is not a running broker" in doctor("--pid", os.getpid()).stderr


def test_the_table_has_the_commands_and_no_escape_sequence(tmp_path):
    host = changed(tmp_path, "laptop.txt", {f"{CLOCK}/current_clocksource": "\x1b[2J\u202e"})
    table = doctor("--from", host, "--output", "table").stdout
    assert re.search(r"^governor +WARN +CPUs [-0-9]+: powersave", table, re.MULTILINE)
    assert "    echo performance | sudo tee" in table and "those of this shell" in table
    assert "\x1b" not in table and "\u202e" not in table


@pytest.mark.parametrize(("text", "error"), [
    (None, "cannot be read"),
    ("", "CPUs cannot be read"),
    ("# a host\nhello", "line 2 is not PATH:CONTENT"),
    ("/cpu{3-1}/x:1", "runs backwards"),
    pytest.param("/cpu{0-8191}/x:" + "x" * 10_000, "64 MiB at most", id="too large"),
])
def test_a_bad_recording_is_refused_with_the_cause(tmp_path, text, error):
    if text is not None:
        (tmp_path / "host.txt").write_text(text)
    ended = doctor("--from", tmp_path / "host.txt")
    assert (ended.returncode, ended.stdout) == (3, "") and error in ended.stderr
