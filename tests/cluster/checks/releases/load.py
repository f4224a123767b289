"""Makes requests until it is killed, and appends a line for each result to a file.

    load.py write PEM FILE    creates ConfigMaps through each of three servers; a line `SERVER NAME` for each acknowledged write
    load.py fetch IP FILE     gets a page; a line `ok` or `failed: REASON` for each request
"""

import contextlib
import http.client
import itertools
import json
import ssl
import sys
import threading
import time

# Long enough for a machine that is busy with other tests.
TIMEOUT_SECS = 15
PAUSE_SECS = 0.2


def note(path: str, line: str) -> None:
    with open(path, "a") as file:
        file.write(f"{line}\n")


def write(server: int, pem: str, path: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(pem)

    for number in itertools.count():
        name = f"written-{server}-{number}"
        body = json.dumps({"metadata": {"name": name}, "data": {"name": name}})
        connection = http.client.HTTPSConnection(f"198.18.0.{server}", 6443, context=context, timeout=TIMEOUT_SECS)
        # A server that restarts promises nothing about a write that it has not answered.
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("POST", "/api/v1/namespaces/default/configmaps", body, {"Content-Type": "application/json"})
            if connection.getresponse().status == 201:
                note(path, f"n{server} {name}")
        time.sleep(PAUSE_SECS)


def fetch(address: str, path: str) -> None:
    while True:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_SECS)) as connection:
            try:
                connection.request("GET", "/")
                status = connection.getresponse().status
                note(path, "ok" if status == 200 else f"failed: status {status}")
            except (OSError, http.client.HTTPException) as error:
                note(path, f"failed: {error!r} at {time.strftime('%T')}")
        time.sleep(PAUSE_SECS / 2)


if __name__ == "__main__":
    mode, target, results = sys.argv[1:]
    if mode == "fetch":
        fetch(target, results)
    else:
        for host in 1, 2, 3:
            threading.Thread(target=write, args=(host, target, results)).start()
