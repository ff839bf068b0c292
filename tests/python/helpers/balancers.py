"""HAProxy and nginx, from their files in deploy/."""

import os
import re
import signal

from shipped import DEPLOY, program, replaced

from perf.lib.harness.children import HOST, Child, answers, free_port

FILES = {"haproxy": DEPLOY / "haproxy/haproxy.cfg", "nginx": DEPLOY / "nginx/nginx.conf"}


def with_tls(text):
    """Does what the files' first lines say."""
    return re.sub(r"(?m)^.*\n( *)#tls ", r"\1", text)


class Balancer(Child):
    """`text` is its configuration, whose three servers become these ports. The files that it names are in `directory`."""

    def __init__(self, kind, text, directory, ports):
        self.port = free_port()
        self.url, file = f"http://{HOST}:{self.port}", directory / FILES[kind].name
        own = {f"10.0.0.{number}:6632": f"{HOST}:{port}" for number, port in enumerate(ports, 1)}
        if kind == "haproxy":
            own |= {"bind :6632": f"bind {HOST}:{self.port}", "user haproxy": "maxconn 400", "group haproxy": ""}
            # Neither a slow health check nor a slow connection may fail a test.
            own["connect 2s"] = "connect 1m\n    timeout check 1m"
            command = [program(kind), "-db", "-f", file]
        else:
            own |= {"listen 6632": f"listen {HOST}:{self.port}", "/run/": f"{directory}/", "/var/log/nginx/error.log": "stderr"}
            temporary = (f"{use}_temp_path {directory}/{use};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
            own |= {"http {": "http {" + "".join(temporary), "connect_timeout 2s": "connect_timeout 1m"}
            own["worker_processes auto"] = "worker_processes 2"
            command = [program(kind), "-e", "stderr", "-c", file, "-g", "daemon off;" + "user root;" * (os.geteuid() == 0)]
        text = replaced(text, own | {f"/etc/{kind}": directory})
        assert "10.0.0." not in text
        file.write_text(text)
        super().__init__(kind, command)
        self.wait_until_ready(lambda: answers(self.port))

    def close(self):
        # nginx has workers.
        os.killpg(self.pid, signal.SIGKILL)
        self.wait()
        print(self.output_text())
