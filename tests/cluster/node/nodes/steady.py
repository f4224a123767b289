"""steady.py: clients on a node that retry nothing, until their input ends. Prints their successes and failures as JSON.

They are a download, requests on kept and on new connections to the Ingress `web.test`, and DNS queries.
"""

import http.client
import json
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable

QUERY = b"\0\1\1\0\0\1\0\0\0\0\0\0\3web\7default\3svc\7cluster\5local\0\0\1\0\1"
TIMEOUT = 60
results: Counter[str] = Counter()
finished = threading.Event()


def connect() -> http.client.HTTPConnection:
    return http.client.HTTPConnection("192.0.2.1", timeout=TIMEOUT)


def get(connection: http.client.HTTPConnection, path: str) -> http.client.HTTPResponse:
    connection.request("GET", path, headers={"Host": "web.test"})
    response = connection.getresponse()
    assert response.status == 200, response.status
    return response


def query() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT)
        client.sendto(QUERY, ("10.43.0.10", 53))
        answer = client.recv(512)
    assert answer[3] & 15 == 0 and answer[7] == 1, answer


def attempt(name: str, action: Callable[[], object]) -> None:
    try:
        action()
        results[name] += 1
    except (OSError, AssertionError, http.client.HTTPException) as error:
        results[f"failed {name}: {error!r}"] += 1


def repeat(name: str, action: Callable[[], object]) -> None:
    while not finished.wait(0.02):
        attempt(name, action)


def main() -> None:
    # Larger than all buffers on its way, and read only at the end.
    download, kept = get(connect(), "/large"), connect()
    actions = {"kept": lambda: get(kept, "/").read(), "new": lambda: get(connect(), "/").read(), "dns": query}
    threads = [threading.Thread(target=repeat, args=action) for action in actions.items()]
    for thread in threads:
        thread.start()
    print("started", flush=True)

    sys.stdin.read()
    finished.set()
    for thread in threads:
        thread.join()
    attempt("download", download.read)
    print(json.dumps(results))


main()
