"""PostgreSQL under Patroni and etcd, from deploy/patroni and the commands of docs/operate/cluster.md.

The machines 10.0.0.4 to 10.0.0.6 become 127.0.0.4 to 127.0.0.6, with free ports and with their files in a temporary directory.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import urllib.request
from pathlib import Path

import yaml
from conftest import TIMEOUT_S, eventually
from shipped import DEPLOY, code_block, program, replaced

from perf.lib.harness.children import Child, Process, free_ports
from perf.lib.harness.postgres import USER, postgres_programs, query, server_directory

NETWORK = {"10.0.0.": "127.0.0."}


class Server(Process):
    """Patroni and its PostgreSQL, in namespaces of their own. So `kill` ends all their processes at once, as a power cut does."""

    def __init__(self, directory, settings):
        self.directory, self.settings, self.file = directory, settings, directory / "patroni.yml"
        isolated = ["unshare", "--map-current-user", "--pid", "--ipc", "--mount-proc", "--fork", "--kill-child"]
        super().__init__(settings["name"], [*isolated, program("patroni"), self.file], user=USER)
        self.data_dir = Path(settings["postgresql"]["data_dir"])

    def environment(self):
        return {"PATH": os.defpath, "HOME": str(self.directory)}

    def start(self):
        # In a new namespace, some other process has the id that this file names.
        (self.data_dir / "postmaster.pid").unlink(missing_ok=True)
        super().start()

    def start_with_new_disk(self):
        shutil.rmtree(self.data_dir)
        self.start()

    def kill(self):
        if hasattr(self, "process") and self.is_running():
            os.kill(eventually("its first process", lambda: first_child(self.pid)), signal.SIGKILL)
            self.wait()

    def signal_patroni(self, number):
        """The first process of the namespace only reaps the others."""
        os.kill(first_child(first_child(self.pid)), number)

    def status(self, route="patroni"):
        """A response of Patroni's API, or an empty one while that fails."""
        tls = ssl.create_default_context(cafile=self.directory / "ca.pem")
        url = f"https://{self.settings['restapi']['listen']}/{route}"
        with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=TIMEOUT_S, context=tls) as response:
            return json.load(response)
        return {}

    def sql(self, statement):
        own = self.settings["postgresql"]
        return query(f"postgres://postgres:{own['authentication']['superuser']['password']}@{own['listen']}", statement)

    def patronictl(self, *arguments):
        command = [program("patronictl"), "-c", self.file, *arguments]
        return subprocess.check_output(command, env=self.environment(), text=True, timeout=TIMEOUT_S)


def first_child(pid):
    return int(subprocess.run(["pgrep", "--oldest", "--parent", str(pid)], capture_output=True, check=False).stdout or 0)


class PatroniCluster(contextlib.ExitStack):
    """Three members of etcd, and `count` servers. `changes` replace shipped settings of `bootstrap.dcs`."""

    def start(self, count, **changes):
        root = self.enter_context(server_directory())
        self._ports = dict(zip((":2379", ":2380", ":5432", ":8008"), (f":{port}" for port in free_ports(4, self)), strict=True))
        script = code_block("cluster.md", "certificate()") + code_block("cluster.md", "@NAME@")
        script = replaced(script, NETWORK | {"/usr/share/doc/queen/deploy": DEPLOY})
        subprocess.run(["bash", "-e"], input=script, text=True, cwd=root, check=True)
        machines = sorted(root.glob("db-*"))
        self.etcd = {machine.name: self._start_etcd(machine) for machine in machines}
        self.servers = [self._prepare_server(machine, changes) for machine in machines[:count]]
        for server in self.servers:
            server.start()
        primary, _ = self.roles()
        primary.sql("CREATE ROLE queen LOGIN PASSWORD 'secret'")
        primary.sql("CREATE DATABASE queen OWNER queen")
        hosts = ",".join(server.settings["postgresql"]["listen"] for server in self.servers)
        self.url = f"postgres://queen:secret@{hosts}/queen?sslmode=verify-full&sslrootcert={root}/ca.pem"

    def roles(self):
        """Waits for a primary and a synchronous standby that Patroni would promote, and returns both."""
        def find():
            running = {server.name: server for server in self.servers if server.is_running()}
            members = next(iter(running.values())).status("cluster").get("members", [])
            found = {member["role"]: running.get(member["name"]) for member in members}
            pair = found.get("leader"), found.get("sync_standby")
            return all(pair) and pair

        return eventually("a primary and a synchronous standby", find)

    def _local(self, file, paths):
        text = file.read_text()
        return replaced(text, NETWORK | paths | {old: new for old, new in self._ports.items() if old in text})

    def _start_etcd(self, machine):
        text = self._local(machine / "etcd.env", {"/etc/etcd": machine, "/var/lib/etcd": machine / "etcd"})
        # On loopback, connections come from 127.0.0.1, which no certificate names.
        command = [program("etcd"), "--experimental-peer-skip-client-san-verification"]
        return self._own(Child(f"etcd of {machine.name}", command, dict(re.findall(r"(?m)^(\w+)=(.*)", text))))

    def _prepare_server(self, machine, changes):
        paths = {"/etc/patroni": machine, "/var/lib/postgresql": machine, "/usr/lib/postgresql/15/bin": postgres_programs()}
        settings = yaml.safe_load(self._local(machine / "patroni.yml", paths))
        settings["bootstrap"]["dcs"] |= changes
        # It may neither use this machine's watchdog, nor leave files in /run and /dev/shm.
        settings["watchdog"] = {"mode": "off"}
        settings["postgresql"]["parameters"] |= {"unix_socket_directories": "", "dynamic_shared_memory_type": "sysv"}
        (machine / "patroni.yml").write_text(yaml.safe_dump(settings))
        for path in (machine, *machine.glob("*.*")) if USER else ():
            shutil.chown(path, USER)
        return self._own(Server(machine, settings))

    def _own(self, process):
        # pytest shows the output only for tests that fail.
        self.callback(lambda: print(f"--- {process.name}\n{''.join(process.log[-200:])}"))
        self.callback(process.kill)
        return process
