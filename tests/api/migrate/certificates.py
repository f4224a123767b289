"""Scenarios for `skiff certificate` and CAs of the user, verified by OpenSSL. tests/api/migrate.rs runs them."""

import base64
import contextlib
import json
import shutil

from common import Client, admin, configure, etcd, free_port, main, make_certificate, server, skiff, skiff_fails, until, write


def fingerprints(data):
    rows = json.loads(skiff("certificate", "list", "-d", data, "-o", "json"))
    assert {row["status"] for row in rows} == {"Valid"}, rows
    return {row["name"]: row["fingerprint"] for row in rows}


def retry(what, command):
    """Commands fail while servers reconnect or elect a leader."""
    until(what, command, tolerated=AssertionError)


def as_admin(data, *args):
    return [*args, "--kubeconfig", data / "skiff.yaml"]


def certificates_rotate_while_the_server_runs(work):
    data = work / "data"
    skiff_fails("no certificates", "certificate", "list", "-d", data)
    with server(data, "--node-name=one") as port:
        before, connected = fingerprints(data), admin(port, data)
        assert connected.user() == "system:admin"
        skiff_fails("expected one of", *as_admin(data, "certificate", "rotate", "server-ca"))
        assert skiff(*as_admin(data, "certificate", "rotate", "Client-Admin")) == "rotated client-admin\n"
        assert [name for name, _ in fingerprints(data).items() - before.items()] == ["client-admin"]
        assert base64.b64encode((data / "server/tls/client-admin.key").read_bytes()) in (data / "skiff.yaml").read_bytes()
        skiff(*as_admin(data, "certificate", "rotate"))
        assert {name for name, _ in fingerprints(data).items() & before.items()} == {"server-ca", "client-ca", "request-header-ca"}
        fresh = admin(port, data)
        assert connected.user() == fresh.user() == "system:admin"
        assert connected.connection.sock.getpeercert(True) != fresh.connection.sock.getpeercert(True)
        user = make_certificate(work / "ann", "/CN=ann", data / "server/tls/client-ca", "CA:FALSE")
        for path in ("rotate", "rotate-ca", "stage"):
            assert Client(port, data / "server/tls/server-ca.crt", user).send("POST", f"/v1-skiff/certificates/{path}")[0] == 403


def a_cluster_uses_the_cas_of_its_user(work):
    data = work / "data"
    tls = data / "server/tls"
    root = make_certificate(work / "root", "/CN=root", rsa=True)
    _, *start = configure(data, "--node-name=one").command()
    make_certificate(tls / "server-ca", "/CN=leaf", root, "CA:FALSE", rsa=True)
    skiff_fails("is not a CA", *start)
    shutil.copy(work / "root.crt", tls / "server-ca.crt")
    skiff_fails("does not belong", *start)
    make_certificate(tls / "server-ca", "/DC=test/DC=example/CN=servers", root)
    make_certificate(tls / "client-ca", "/O=Example/CN=clients", root, "CA:TRUE,pathlen:0")
    for end in ("crt", "key"):
        shutil.copy(work / f"root.{end}", tls / f"request-header-ca.{end}")
    skiff_fails("use a separate CA", *start)
    for path in tls.glob("request-header-ca.*"):
        path.unlink()
    ann, bob = (make_certificate(work / name, f"/CN={name}", ca, "CA:FALSE") for name, ca in (("ann", tls / "client-ca"), ("bob", root)))
    write(work / "next/client-ca.key", (tls / "client-ca.key").read_text())
    for path in tls.glob("client-ca.*"):
        write(path, path.read_text().replace("\n", "\r\n").encode("utf-16"))
    with server(data, "--node-name=one") as port:
        assert [Client(port, work / "root.crt", user).user() for user in (ann, bob)] == ["ann", 401]
        before = fingerprints(data)
        skiff_fails("path length", *as_admin(data, "certificate", "rotate-ca"))
        skiff_fails("client-ca.crt", *as_admin(data, "certificate", "rotate-ca", "--path", work / "next"))
        make_certificate(work / "next/client-ca", "/O=Example/CN=clients", root, days=2000)
        make_certificate(work / "next/server-ca", "/CN=other servers", make_certificate(work / "other", "/CN=other root"))
        skiff(*as_admin(data, "certificate", "rotate-ca", "--path", work / "next"))
    with server(data, "--node-name=one") as port:
        assert Client(port, work / "root.crt", ann).user() == "ann"
        assert {name for name, _ in fingerprints(data).items() & before.items()} == {"request-header-ca", "client-auth-proxy"}
        skiff(*as_admin(data, "certificate", "rotate-ca", "--finish"))
    with server(data, "--node-name=one") as port:
        assert Client(port, work / "other.crt", ann).user() == "ann"


class Cluster(contextlib.ExitStack):
    def __init__(self, work):
        super().__init__()
        self.work, self.running, self.ports, self.args = work, {}, {}, {}

    def add(self, name, *args):
        self.running[name] = self.enter_context(contextlib.ExitStack())
        self.ports[name], self.args[name] = free_port(), [f"--node-name={name}", *args]
        self.restart(name)

    def restart(self, name):
        data, port, args, stack = self.work / name, self.ports[name], self.args[name], self.running[name]
        stack.close()
        stack.enter_context(server(data, *args, port=port))

    def accepts_writes(self, data):
        """Both servers do, with the credentials in data. One of them has to forward the request."""
        request = ("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {"generateName": "map-"}})
        for name in ("one", "two"):
            until(f"{name} accepts a write", lambda: admin(self.ports[name], data).send(*request)[0] == 201)

    def rotate(self):
        one, old = self.work / "one", self.work / "old"
        rotate = as_admin(one, "certificate", "rotate-ca")
        shutil.copytree(one / "server/tls", old / "server/tls")
        skiff_fails("does not use new CAs", *rotate, "--finish")
        retry("all servers are members", lambda: set(json.loads(skiff(*rotate, "-o", "json"))) == set(self.ports))
        for name in self.ports:
            self.restart(name)
            self.accepts_writes(old)
            self.accepts_writes(one)
            if name == "one":
                retry("finishing is refused", lambda: skiff_fails("restart it first; nothing was changed", *rotate, "--finish"))
        retry("the rotation is finished", lambda: skiff(*rotate, "--finish"))
        for name in self.ports:
            self.restart(name)
            self.accepts_writes(one)
        assert len({fingerprints(self.work / name)["server-ca"] for name in self.ports}) == 1
        assert not fingerprints(one).items() & fingerprints(old).items()
        assert Client(self.ports["two"], one / "server/tls/server-ca.crt", old / "server/tls/client-admin").user() == 401


def cas_rotate_one_server_at_a_time(work):
    with Cluster(work) as cluster:
        cluster.add("one")
        skiff(*as_admin(work / "one", "token", "rotate", "--new-token=first-token"))
        token = until("the token is saved", lambda: (it := skiff("token", "-d", work / "one").strip()).endswith(":first-token") and it)
        join = (f"--server=https://127.0.0.1:{cluster.ports['one']}", f"--token={token}")
        cluster.add("two", *join)
        cluster.add("witness", "--witness", *join)
        cluster.rotate()
        retry("the token is rotated", lambda: skiff(*as_admin(work / "one", "token", "rotate", "--new-token=second-token")))
        until("the stored token is still readable", lambda: skiff("token", "-d", work / "two").endswith(":second-token\n"))


def cas_rotate_with_the_state_in_etcd(work):
    with etcd(work / "etcd", work / "etcd.log") as (url, _), Cluster(work) as cluster:
        for name in ("one", "two"):
            cluster.add(name, "--datastore-endpoint", url, "--token=sesame")
        cluster.rotate()


main(globals())
