"""Makes the texts of a machine's files from the settings and the files of ``docs/deploy``.

Those files are complete for a site of ci-1, ci-2 and ci-3, and are also installed by hand. So they
are no templates: each function replaces the values that differ, and fails if one is missing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from pathlib import Path

from . import inner_tls, tls
from .directory import SHIPPED, Site
from .settings import NODE_PORT, PROXY_PORT, TLS_PORTS, Settings

HEAD = "# Written by holdfast-site up, which undoes changes to this file.\n"
CERTIFICATE = Path("/etc/haproxy/site.pem")
PROXY_SOCKET = "/run/haproxy-site.sock"
_WATCHDOG_S_MAX = 24 * 86400
"""HAProxy takes times of up to 24.8 days."""
_HOSTS_MARK = "# holdfast-site"
_ALIVE = f"""
# Tells keepalived, or a load balancer, that this proxy works.
frontend alive
    bind :{PROXY_PORT}
    mode http
    timeout client 5s
    monitor-uri /
    http-request use-service prometheus-exporter if {{ path /metrics }}
"""


def hosts(settings: Settings, present: str) -> str:
    """``/etc/hosts`` with the machines first, so that a fail-over needs no name server."""

    def is_replaced(line: str) -> bool:
        address, *names = line.partition("#")[0].split() or [""]
        is_ours = names and set(names) <= set(settings.machines) and not address.startswith("127.")
        return bool(is_ours) or line.endswith(_HOSTS_MARK)

    own = [f"{address} {name} {_HOSTS_MARK}" for name, address in settings.machines.items()]
    others = [line for line in present.splitlines() if not is_replaced(line)]
    return "\n".join([*own, *others, ""])


def node(site: Site, join: list[str]) -> str:
    """``holdfast.toml``. It is written once, so that the site can add its own settings."""
    names = ", ".join(f'"{one}"' for one in join)
    own = f"{site.name}:{NODE_PORT}"
    return f'seed = "/etc/holdfast/seed"\njoin = [{names}]\nadvertise_client = "{own}"\n'


def proxy(
    settings: Settings, extra: str, watchdog_s: float | None = None, *, is_plain: bool = False
) -> str:
    """``haproxy.cfg``, with each line of the master ``a`` once for each master.

    What arrives with TLS is passed on with TLS, unless the proxy ``is_plain``.
    """
    ssl = f" ssl crt {CERTIFICATE}"
    workers = f"bind :{settings.workers_port}{ssl if settings.workers_tls else ''}"
    web = f"bind :{settings.web_port}{f'{ssl} alpn http/1.1' if settings.certificate else ''}"
    group = "    group haproxy\n"
    socket = f"{group}    stats socket {PROXY_SOCKET} mode 600 level admin\n"
    values = {"bind :9989": workers, "bind :8010": web, group: socket}
    if watchdog_s is not None:
        values[" tcp-ut 1805s"] = _silence(watchdog_s)
    text = _shipped("haproxy.cfg", values)
    # The greeting that the section sole asks for is no secret, and it has the least time.
    encrypted = ["requests", "writes", "streams"] if settings.certificate else []
    encrypted += ["workers", "open"] if settings.workers_tls else []
    lines, has_tls = [], False
    for line in text.splitlines(keepends=True):
        if section := re.match(r"(?:listen|frontend|backend) (\w+)", line):
            has_tls = section[1] in encrypted and not is_plain
        if has_tls:
            line = _with_tls(line)
        if re.match(r"[^#]*\ba\b", line):
            lines += [_for_master(line, settings, name) for name in settings.masters]
        elif not re.match(r"[^#]*\bb\b", line):
            lines.append(line)
    return "".join(lines) + _ALIVE + (extra and f"\n{extra}")


def _silence(watchdog_s: float) -> str:
    """The proxy must not cut the workers off a busy master before its watchdog would."""
    has_limit = 0 < watchdog_s <= _WATCHDOG_S_MAX
    return f" tcp-ut {max(math.ceil(watchdog_s), 60) + 5}s" if has_limit else ""


def _with_tls(line: str) -> str:
    if not line.startswith("    server "):
        return line.replace("-check connect linger", "-check connect ssl linger")
    file = inner_tls.FOR_PROXY
    for shipped, protocol in ((":9989", "pb"), (":8010", "www")):
        secured = f":{TLS_PORTS[protocol]} ssl verify required ca-file {file} crt {file}"
        line = line.replace(shipped, secured)
    return line


def _for_master(line: str, settings: Settings, name: str) -> str:
    address, ports = settings.machines[name], settings.inner_ports
    line = line.replace("master-a.example.org:9989", f"{address}:{ports['pb']}")
    line = line.replace("master-a.example.org:8010", f"{address}:{ports['www']}")
    return re.sub(r"\ba\b", name, line.replace("master-a.example.org", address))


def keepalived(site: Site) -> str:
    """``keepalived.conf``."""
    values = {
        "virtual_router_id 89": f"virtual_router_id {site.settings.router_id}",
        "interface eth0": f"interface {site.interface}",
        "10.0.0.10/24": str(site.settings.address),
    }
    return _shipped("site/keepalived.conf", values)


def patroni(site: Site, programs: Path) -> str:
    """``patroni.yml``. The machines may be in several subnets, so each address has its rules."""
    users = ("replication replicator", "postgres postgres", "buildbot buildbot")
    addresses = site.settings.machines.values()
    rules = "".join(
        f"    - hostssl {u} {one}/32 scram-sha-256\n" for one in addresses for u in users
    )
    values = {
        "/usr/lib/postgresql/15/bin": str(programs),
        "  # If the machines are in several subnets, replace samenet with their range.\n": "",
        "  pg_hba:\n": f"  pg_hba:\n{rules}",
    }
    return _shipped("site/patroni.yml", values)


def master_lines(site: Site) -> str:
    """The lines that the site's ``master.cfg`` runs at its end."""
    settings = site.settings
    url = settings.database_url.replace("postgresql:", "postgresql+psycopg2:", 1)
    limits, encryption = "'&connect_timeout", "&sslmode=require&channel_binding=require"
    shipped = "postgresql+psycopg2://buildbot@/buildbot?host=ci-1,ci-2,ci-3"
    values = {
        f"{shipped}&target_session_attrs=read-write": url,
        encryption: "" if settings.database else f"&service={tls.SERVICE}",
        limits: limits if "?" in url else limits.replace("&", "?"),
        "or 9989}": f"or {settings.workers_port}}}",
        "inner_ports={}, has_firewall=False": f"inner_ports={settings.named_inner_ports}, "
        f"has_firewall={settings.has_firewall}, place='site.conf',\n"
        f"              tls=dict(certificate='{inner_tls.FOR_MASTER}', ports={TLS_PORTS})",
    }
    if not settings.database:
        # libpq looks for its service file there.
        start = "    c['db'] = {"
        values[start] = f"    os.environ['PGSYSCONFDIR'] = '{tls.SERVICE_FILE.parent}'\n{start}"
    return _shipped("site/master.cfg", values)


def unit(name: str, site: Site) -> str:
    """A unit, or a drop-in."""
    values = {"$$(uname -n | cut -d . -f 1)": site.name} if name == "patroni.service" else {}
    if name.startswith("holdfast-site-") and name.endswith(".service"):
        quoted = re.sub(r'["\\]', r"\\\g<0>", re.sub(r"[%$]", r"\g<0>\g<0>", str(site.path)))
        values = {"/root/site": f'"{quoted}"'}
    if name.endswith(".socket"):
        values = {"10.0.0.1 10.0.0.2 10.0.0.3": " ".join(site.settings.machines.values())}
    return _shipped(f"site/{name}", values)


def scrape_jobs(settings: Settings) -> str:
    """The jobs for Prometheus."""

    def targets(names: list[str], port: int) -> str:
        return str([f"{settings.machines[name]}:{port}" for name in names])

    def shipped(port: int) -> str:
        return str([f"10.0.0.{n}:{port}" for n in (1, 2, 3)])

    values = {
        shipped(8008): targets([] if settings.database else list(settings.machines), 8008),
        shipped(8009): targets(settings.masters, 8009),
        shipped(9100): targets(settings.masters, 9100),
    }
    return _shipped("site/prometheus.yml", values).removeprefix(HEAD)


def _shipped(name: str, values: Mapping[str, str]) -> str:
    """A shipped file with other values. Its first comment is about installing it by hand."""
    text = re.sub(r"\A\n?(#.*\n)*", "", (SHIPPED / name).read_text())
    missing = [old for old in values if old not in text]
    assert not missing, f"{name} lacks {missing}"
    if values:
        text = re.sub("|".join(map(re.escape, values)), lambda found: values[found[0]], text)
    return HEAD + text
