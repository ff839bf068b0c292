"""The live page as the broker serves it: its files, their headers, and who may have them."""

import base64
import hashlib
import re
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, Broker
from credentials import SECRET

from perf.lib.place import ROOT

WEB = ROOT / "shards/data/src/http/page/web"
TYPES = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml", ".txt": "text/plain"}


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    """The address of a broker that wants tokens. These tests send none."""
    with Broker(tmp_path_factory.mktemp("page"), settings={"JWT_ENABLED": "true", "JWT_SECRET": SECRET}) as broker:
        yield broker.url


def fetch(url, method="GET", **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, None, headers, method=method), timeout=TIMEOUT_S)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers, response.read().decode()


def test_every_file_that_the_page_names_is_served_without_a_token(url):
    html = fetch(url)[2]
    build, prefetched = re.search(r'data-build="(\d+)" data-files="([^"]+)"', html).groups()
    wanted = {f"{build}.main.js", *re.findall(r'(?:src|href)="page/([^"]+)"', html)}
    served = set()
    while wanted - served:
        name = min(wanted - served)
        status, headers, text = fetch(f"{url}/page/{name}")
        assert (status, headers.get_content_type()) == (200, TYPES[Path(name).suffix]), name
        assert ("immutable" in headers["cache-control"]) == name.startswith(build), name
        served.add(name)
        wanted.update(re.findall(r'^import .* from "\./([^"]+)";$', text, re.MULTILINE))
    assert served >= {f"{build}.{name}" for name in prefetched.split()}
    assert {*prefetched.split(), "loader.js"} >= {path.name for path in WEB.glob("*.js")}
    assert fetch(f"{url}/api/v1/live")[0] == fetch(f"{url}/api/v1/slow")[0] == 401


def test_the_first_steps_are_in_the_html_and_all_its_links_are_relative(url):
    html = fetch(url)[2]
    assert "curl -X POST localhost:6632/api/v1/ephemeral/push" in html and "{version}" not in html
    links = set(re.findall(r'(?:src|href)="([^"]*)"', html))
    assert links >= {"status", "metrics/prometheus", "openapi.json"}
    assert not [link for link in links if link.startswith("/") or ":" in link]


@pytest.mark.parametrize("path", ["/", "/page/main.js", "/page/icon.svg"])
def test_the_browser_is_told_to_trust_the_broker_only(url, path):
    headers = fetch(url + path)[1]
    policy = dict(rule.split(" ", 1) for rule in headers["content-security-policy"].split("; "))
    assert policy["default-src"] == policy["frame-ancestors"] == policy["base-uri"] == "'none'"
    [loader] = re.findall(r'<script type="module">(.*?)</script>', fetch(url)[2], re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(loader.encode()).digest()).decode()
    assert policy.pop("script-src") == f"'self' 'sha256-{digest}'"
    assert set(policy.values()) == {"'none'", "'self'", "'script'"}
    assert (headers["x-content-type-options"], headers["cache-control"]) == ("nosniff", "no-cache")


def test_a_cached_file_is_sent_again_only_if_it_is_from_another_build(url):
    _, headers, text = fetch(f"{url}/page/main.js")
    # A proxy that compresses makes the tag weak.
    for tag in headers["etag"], "W/" + headers["etag"]:
        status, again, body = fetch(f"{url}/page/main.js", if_none_match=tag)
        assert (status, again["etag"], body) == (304, headers["etag"], "")
    assert fetch(f"{url}/page/main.js", if_none_match='"1"')[::2] == (200, text)


@pytest.mark.parametrize("name", ["nothing.js", "1.main.js", "index.html", "..%2Fmod.rs"])
def test_other_files_do_not_exist(url, name):
    status, _, body = fetch(f"{url}/page/{name}")
    assert status == 404 and "no_such_route" in body
