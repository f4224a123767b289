"""Creates and changes Ingresses for ingress.sh, through its `kubectl proxy`.

    create ROUTES
    change ROUTES SECONDS RUN    prints changes per second, and the median and longest delay in ms
"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

CHANGES_PER_SECOND = 100


def apply(number, host):
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": f"r{number}"},
               "spec": {"rules": [{"host": host, "http": {"paths": [path]}}]}}
    api = HTTPConnection("127.0.0.1", 8001)
    api.request("PATCH", f"/apis/networking.k8s.io/v1/namespaces/default/ingresses/r{number}?fieldManager=bench",
                json.dumps(ingress), {"Content-Type": "application/apply-patch+yaml"})
    response = api.getresponse()
    body = response.read()
    assert response.status < 300, body


def delay_until_served(host):
    started, proxy = time.monotonic(), HTTPConnection("127.0.0.1", 80)
    while time.monotonic() < started + 10:
        proxy.request("GET", "/", headers={"Host": host})
        response = proxy.getresponse()
        response.read()
        if response.status == 200:
            return time.monotonic() - started
        time.sleep(0.002)
    raise TimeoutError(f"{host} is not served")


def create(pool, routes):
    list(pool.map(lambda number: apply(number, f"r{number}.test"), range(routes)))


def change(pool, routes, seconds, run):
    started, count = time.monotonic(), min(routes, seconds * CHANGES_PER_SECOND)

    def step(number):
        time.sleep(max(0, started + number / CHANGES_PER_SECOND - time.monotonic()))
        host = f"run{run}-{number}.test"
        apply(number, host)
        return delay_until_served(host) if number % 7 == 0 else None

    delays = sorted(round(delay * 1000) for delay in pool.map(step, range(count)) if delay)
    print(round(count / (time.monotonic() - started)), delays[len(delays) // 2], delays[-1])


with ThreadPoolExecutor(8) as threads:
    {"create": create, "change": change}[sys.argv[1]](threads, *map(int, sys.argv[2:]))
