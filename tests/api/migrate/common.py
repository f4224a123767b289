"""Processes, an API client and kine's database for the migration and certificate tests. SKIFF_BINARY is the program."""

import contextlib
import hashlib
import http.client
import json
import os
import signal
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from local_server import Server, free_port, running

PATIENCE_SECS = 120


def run(*args, stdin=b"", cwd=None):
    done = subprocess.run([str(arg) for arg in args], input=stdin, capture_output=True, cwd=cwd)
    assert done.returncode == 0, f"{args}: {done.stdout[-3000:]}\n{done.stderr.decode()}"
    return done.stdout


def skiff(*args):
    return run(os.environ["SKIFF_BINARY"], *args).decode()


def skiff_fails(message, *args):
    done = subprocess.run([os.environ["SKIFF_BINARY"], *map(str, args)], capture_output=True, text=True, timeout=PATIENCE_SECS)
    assert done.returncode == 1 and message in done.stdout + done.stderr, done
    return done


def migrate(root, data, *args):
    return json.loads(skiff("migrate", "--root", root, "--data-dir", data, "--output=json", *args))


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)


def fingerprint(root):
    """Names, modification times and contents of everything below root."""
    return {path: (path.stat().st_mtime_ns, path.is_file() and hashlib.sha256(path.read_bytes()).digest()) for path in root.rglob("*")}


def until(what, condition, tolerated=(OSError, http.client.HTTPException)):
    deadline, last = time.monotonic() + PATIENCE_SECS, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except tolerated as error:
            last = error
        time.sleep(0.1)
    raise TimeoutError(f"{what}: {last}")


def process(log, *args):
    return running(args, log, signal.SIGTERM)


class Client:
    """Verifies the server with ca. Authenticates with the files identity.crt and identity.key, or with a token."""

    def __init__(self, port, ca, identity=None, token=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(ca)
        if identity:
            context.load_cert_chain(f"{identity}.crt", f"{identity}.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=PATIENCE_SECS)
        self.headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})

    def __del__(self):
        if hasattr(self, "connection"):
            self.connection.close()

    def send(self, method, path, body=None):
        self.connection.request(method, path, body and json.dumps(body), self.headers)
        response = self.connection.getresponse()
        return response.status, response.read()

    def call(self, method, path, body=None):
        status, answer = self.send(method, path, body)
        assert status < 300, (path, status, answer)
        return json.loads(answer)

    def get(self, path):
        return self.call("GET", path)

    def user(self):
        """The authenticated user's name, or the status code of the rejection."""
        status, answer = self.send("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", {"kind": "SelfSubjectReview"})
        return json.loads(answer)["status"]["userInfo"]["username"] if status < 300 else status


def admin(port, data):
    return Client(port, data / "server/tls/server-ca.crt", data / "server/tls/client-admin")


def configure(data, *args, port=None):
    if not (data / "config.yaml").exists():
        write(data / "config.yaml", "")
    flags = ["--advertise-address=127.0.0.1", *args]
    return Server(os.environ["SKIFF_BINARY"], data, flags, port or free_port(), config=data / "config.yaml")


@contextlib.contextmanager
def server(data, *args, port=None):
    """Runs skiff without a node, and yields its port."""
    configured = configure(data, *args, port=port)
    with configured.running(signal.SIGTERM):
        yield configured.port


class Kine:
    """kine's table in a SQLite database that is checkpointed on request only."""

    def __init__(self, path, page_size=4096):
        path.parent.mkdir(parents=True, exist_ok=True)
        self.path, self.db = path, sqlite3.connect(path)
        integers = ", ".join(f"{name} INTEGER" for name in "name created deleted create_revision prev_revision lease".split())
        self.db.executescript(f"""
            PRAGMA page_size={page_size}; PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=0; PRAGMA cache_size=10;
            CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, {integers}, value BLOB, old_value BLOB);
            CREATE INDEX by_name ON kine (name);
        """)

    def put(self, key, value, deleted=0, revision=None):
        row = (revision, key, deleted, value, value and value[::-1])
        return self.db.execute("INSERT INTO kine VALUES (?, ?, 1, ?, 0, 0, 0, ?, ?)", row).lastrowid

    def checkpoint(self):
        self.db.commit()
        self.db.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()

    def crash(self, path):
        """Leaves at path what a killed process would: the database and its write-ahead log."""
        for suffix in ("", "-wal"):
            write(path.with_name(path.name + suffix), self.path.with_name(self.path.name + suffix).read_bytes())
        self.db.close()


def make_key(path, rsa=False):
    """A key as Go programs write it: PKCS #1 or SEC 1."""
    write(path, run("openssl", *("genrsa -traditional 2048" if rsa else "ecparam -name prime256v1 -genkey").split()))


def make_certificate(stem, subject, issuer=None, constraints="CA:TRUE", rsa=False, days=900):
    """Writes stem.crt, followed by the issuer's certificates, and stem.key unless it exists."""
    key = stem.with_suffix(".key")
    if not key.exists():
        make_key(key, rsa)
    signer = ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"] if issuer else []
    pem = run("openssl", "req", "-x509", "-config", os.devnull, "-key", key, "-subj", subject, "-days", days,
              "-addext", f"basicConstraints=critical,{constraints}", *signer)
    write(stem.with_suffix(".crt"), pem + (issuer.with_suffix(".crt").read_bytes() if issuer else b""))
    return stem


@contextlib.contextmanager
def etcd(data, log):
    """Runs etcd, and yields its URL and a function that calls its JSON gateway."""
    port, peer = free_port(), f"http://127.0.0.1:{free_port()}"
    url = f"http://127.0.0.1:{port}"

    def call(path, body):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECS)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            return [json.loads(line) for line in connection.getresponse().read().splitlines()]

    with process(log, "etcd", "--data-dir", data, "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
                 "--initial-advertise-peer-urls", peer, f"--initial-cluster=default={peer}"):
        until("etcd is ready", lambda: "header" in call("kv/range", {"key": "AA=="})[0])
        yield url, call


def main(scenarios):
    """Runs the scenario that the command line names, in a temporary directory."""
    with tempfile.TemporaryDirectory() as work:
        scenarios[sys.argv[1]](Path(work))
