#!/usr/bin/env python3
"""Runs web pods behind an Ingress on an emulated machine with little memory and no swap, and then overloads it.

machines:
  board    the BusyBox board as a server (256 MB, 20 pods)
  debian   Debian with the server as a service (256 MB, 10 pods)
  agent    the board as an agent of a server on this host (192 MB, 3 pods; only rollout and cut by default)

stages, after the pods are deployed:
  rollout  replaces all pods; no request may fail
  cut      cuts the power; all pods must serve again
  crowd    scales to 100 replicas, for which `skiff status` must name memory if they do not fit, and back
  greedy   runs a pod that takes all memory
  exec     does the same with `kubectl exec`
  tmpfs    runs a pod that fills an emptyDir in memory, which only an eviction frees

The pods serve for --minutes in all: after the deployment, the rollout and the power cut. No request may fail then, and no pod may
restart. While the machine is on, the API and logins must answer within 10 s, skiff and containerd may not restart, and only the greedy
pod may be evicted or killed. Its process must be gone 10 s after memory pressure began. After a failed request or a missed time the
trial goes on, and fails at its end. No login is measured while the trial itself is logged in, to take a sample or to run `skiff status`.
Needs root, kubectl, and what tests/machine/board/board.sh or tools/vm.sh needs; their variables apply.
"""

import argparse
import contextlib
import http.client
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import greedy
from machines import IMAGE, Agent, Board, Debian, Failure, Machine, call
from observe import GREEDY, SAMPLE_COMMAND, Probe, Sample, oom_victims

STAGES = ("rollout", "cut", "crowd", *greedy.KINDS)
CROWD_REPLICAS = 100
GREEDY_SECS_MAX = 10
# For the Ingress, and for the requests that drive the trial.
REQUEST_SECS = 90

# httpd ignores SIGTERM as process 1, so it serves through the grace period while the Ingress learns of its end.
APPLICATION = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: REPLICAS
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 15
      containers:
      - name: web
        image: IMAGE
        command: [httpd, -f, -h, /etc]
        readinessProbe: {httpGet: {path: /hostname, port: 80}, periodSeconds: 20, timeoutSeconds: 20}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
"""


class Scenario:
    def __init__(self, machine: Machine, options: argparse.Namespace) -> None:
        self.machine = machine
        self.options = options
        self.out: Path = options.out
        self.started = time.monotonic()
        self.stage_name = "start"
        self.boots = 1
        self.sample = Sample()
        self.rows: dict[str, dict[str, int]] = {}
        self.misses: list[str] = []
        self.ingress = Probe(self.page, 0.5)
        self.api = Probe(lambda: self.kubectl("get", "--raw", "/api/v1/namespaces/default", timeout_secs=options.answer_secs), 2)
        self.login = Probe(lambda: machine.run("true", options.answer_secs), 15)
        self.probes = {"Ingress": self.ingress, "API": self.api, "login": self.login}

    def run(self) -> None:
        stages = self.options.stages
        serve_secs = self.options.minutes * 60 / (1 + ("rollout" in stages) + ("cut" in stages))

        with self.stage("start"):
            self.start()
        with self.stage("deploy"):
            self.kubectl("apply", "-f", "-", stdin=APPLICATION.replace("REPLICAS", str(self.options.pods)).replace("IMAGE", IMAGE))
            self.wait_until_all_serve()
            self.ingress.resume()
        self.serve("deploy", serve_secs)

        if "rollout" in stages:
            with self.stage("rollout"):
                self.kubectl("rollout", "restart", "deployment/web")
                self.wait_until_all_serve()
            self.serve("rollout", serve_secs)
        if "cut" in stages:
            with self.stage("cut"):
                self.cut_power()
            self.serve("cut", serve_secs)

        overloads: list[tuple[str, Callable[[], None], Callable[[], None]]] = [("crowd", self.crowd, self.scale_back)]
        overloads += [(kind, self.take_all_memory, self.delete_greedy) for kind in greedy.KINDS]
        for name, overload, relieve in overloads:
            if name in stages:
                with self.stage(name):
                    overload()
                with self.stage(f"recover from {name}"):
                    relieve()
                    self.wait_until_all_serve()
                    # Drops a request that the overload has left hanging.
                    self.ingress.resume()
                self.serve(name, min(serve_secs, 60))

    @contextlib.contextmanager
    def stage(self, name: str) -> Iterator[None]:
        self.stage_name = name
        self.say("begins")
        start = time.monotonic()
        yield

        self.measure(name)
        self.rows[name]["seconds"] = round(time.monotonic() - start)
        self.check()
        self.judge_requests()

    def judge_requests(self) -> None:
        tallies = {subject: probe.take() for subject, probe in self.probes.items()}
        self.say("; ".join(f"{subject}: {tally}" for subject, tally in tallies.items()))

        # Requests may reach a replica that is about to be removed.
        if self.stage_name.removeprefix("recover from ") == "crowd":
            del tallies["Ingress"]
        for subject, tally in tallies.items():
            if tally.errors:
                self.miss(f"{subject}: {tally}: {tally.errors[0]}")

    def miss(self, what: str) -> None:
        self.say(f"MISSED: {what}")
        self.misses.append(f"in the stage '{self.stage_name}': {what}")

    def start(self) -> None:
        self.machine.create()
        self.wait("the kubeconfig", self.fetch_kubeconfig)
        self.wait("a Ready node", lambda: " Ready " in self.kubectl("get", "nodes"))
        self.api.resume()
        self.login.resume()

    def serve(self, after: str, seconds: float) -> None:
        with self.stage(f"serve after {after}"):
            before = self.running_pods()
            self.hold(seconds)
            self.expect_same_pods(before)
            if failed := self.kubectl("get", "pods", "--field-selector=status.phase=Failed", "--output=name").split():
                raise Failure(f"pods were evicted: {failed}")

    def cut_power(self) -> None:
        self.measure("before the cut")
        self.kubectl("create", "configmap", "acknowledged")
        for probe in self.probes.values():
            probe.pause()
        self.machine.cut_power()
        self.check()
        self.save_console()

        self.boots += 1
        self.sample = Sample()
        self.machine.boot()
        self.login.resume()
        self.wait("the API", lambda: self.get("/api/v1/namespaces/default/configmaps/acknowledged"))
        self.api.resume()
        self.wait_until_all_serve()
        self.ingress.resume()

    def crowd(self) -> None:
        known = self.problems()
        self.kubectl("scale", "deployment/web", f"--replicas={CROWD_REPLICAS}")

        def is_explained() -> bool:
            reasons = [problem for problem in self.problems() - known if "memory" in problem.lower()]
            for reason in reasons:
                self.say(f"skiff status: {reason}")
            return bool(reasons) or self.deployment()["status"].get("readyReplicas") == CROWD_REPLICAS

        self.wait("`skiff status` to name memory, or all replicas", is_explained, period_secs=20)
        self.hold(self.options.hold_secs)
        self.say(f"{self.progress()}; skiff status: {sorted(self.problems() - known)}")

    def scale_back(self) -> None:
        self.kubectl("scale", "deployment/web", f"--replicas={self.options.pods}")

    def take_all_memory(self) -> None:
        kind = self.stage_name
        before = self.running_pods()
        path = f"/api/v1/namespaces/default/pods/{GREEDY}"
        self.kubectl("create", "-f", "-", stdin=json.dumps(greedy.pod(kind)))
        self.wait("the greedy pod", lambda: self.get(path)["status"]["phase"] == "Running")
        if kind == "exec":
            self.kubectl("exec", GREEDY, "--", "sh", "-c", greedy.IN_BACKGROUND)

        life = greedy.feed(self.machine.address, kind, self.options.wait_secs, self.out / f"{kind}.tsv")
        times = f"{life.in_pressure_secs:.1f} s after the pressure began, and {life.since_first_stall_secs:.1f} s after the first stall"
        self.say(f"it took {life.taken_mib} MiB, and was gone {times}")
        if life.in_pressure_secs > GREEDY_SECS_MAX:
            self.miss(f"the greedy process lived for {life.in_pressure_secs:.1f} s")

        # An eviction that comes too late would take another pod.
        self.hold(15)

        # The phase of an evicted pod changes only when the runtime has stopped its sandbox, which may take a while.
        is_evicted = any(condition["type"] == "DisruptionTarget" for condition in self.get(path)["status"]["conditions"])
        if kind == "tmpfs" or is_evicted:
            self.wait("its eviction", lambda: self.get(path)["status"].get("reason") == "Evicted")
            self.hold(15)
        status = self.get(path)["status"]
        if status.get("reason") != "Evicted" and GREEDY not in oom_victims(self.console()):
            raise Failure(f"the greedy pod did not end by taking memory: {status}")
        self.say(f"{status.get('message', 'killed by the kernel')}; skiff status: {sorted(self.problems())}")
        self.expect_same_pods(before)

    def delete_greedy(self) -> None:
        self.kubectl("delete", "pod", GREEDY)

    def expect_same_pods(self, before: dict[str, int]) -> None:
        if (pods := self.running_pods()) != before:
            raise Failure(f"pods were replaced or restarted: {sorted(set(before.items()) ^ set(pods.items()))}")

    def wait_until_all_serve(self) -> None:
        served = set()

        # After a power cut, the pods' status is that from before it. Only an answer shows that a pod runs.
        def all_serve() -> bool:
            deployment = self.deployment()
            status = deployment["status"]
            counts = {status.get(name) for name in ("replicas", "updatedReplicas", "readyReplicas")}
            if status.get("observedGeneration") != deployment["metadata"]["generation"] or counts != {self.options.pods}:
                return False

            pods = self.running_pods()
            for _ in range(3 * len(pods)):
                with contextlib.suppress(Failure):
                    served.add(self.page(timeout_secs=10))
                self.check()
            return len(pods) == self.options.pods and served >= pods.keys()

        self.wait(f"an answer from each of {self.options.pods} pods", all_serve)

    def wait(self, what: str, condition: Callable[[], object], period_secs: float = 5) -> None:
        start = time.monotonic()
        reported = start
        while True:
            error = ""
            try:
                if condition():
                    self.say(f"waited {time.monotonic() - start:.0f} s for {what}")
                    return
            except Failure as failure:
                error = f": {failure}"

            self.check()
            if time.monotonic() - start > self.options.wait_secs:
                raise Failure(f"gave up waiting for {what}{error}")
            if time.monotonic() - reported > 60:
                reported = time.monotonic()
                self.say(f"waiting for {what}{error or ': ' + self.progress()}")
            time.sleep(period_secs)

    def hold(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.check()
            time.sleep(1)

    def check(self) -> None:
        """Fails on what must never happen. It needs nothing of the machine, which may have stopped answering."""
        console = self.console()
        if victims := [name for name in oom_victims(console) if name != GREEDY]:
            raise Failure(f"the kernel ran out of memory and killed {', '.join(victims)}")
        for sign in ("board: skiff ended", "Kernel panic"):
            if sign in console:
                raise Failure(f"the console says: {sign}")

    def measure(self, name: str) -> None:
        sample = Sample(self.on_machine(SAMPLE_COMMAND))
        self.rows[name] = sample.figures(self.sample)
        before = self.sample
        self.sample = sample
        self.say(", ".join(f"{figure} {value}" for figure, value in self.rows[name].items()))

        if sample.counters["SwapTotal"] or not sample.pss_kb["skiff"]:
            raise Failure("the machine has swap, or skiff is not running")
        if not before.daemon_pids.items() <= sample.daemon_pids.items():
            raise Failure(f"a daemon has restarted: the process IDs {before.daemon_pids} have become {sample.daemon_pids}")
        # The console may have dropped a line.
        if sample.counters["oom_kill"] > oom_victims(self.console()).count(GREEDY):
            raise Failure(f"/proc/vmstat counts {sample.counters['oom_kill']} OOM kills; the console has {oom_victims(self.console())}")

    def on_machine(self, command: str) -> str:
        # All logins share the processor time of one cgroup, so the trial's own commands would slow the measured login.
        with self.login.turn:
            return self.machine.run(command)

    def fetch_kubeconfig(self) -> int:
        return (self.out / "kubeconfig").write_text(self.machine.kubeconfig())

    def kubectl(self, *args: str, stdin: str = "", timeout_secs: float = REQUEST_SECS) -> str:
        files = (f"--kubeconfig={self.out}/kubeconfig", f"--cache-dir={self.out}/cache")
        return call("kubectl", *files, *args, stdin=stdin, timeout_secs=timeout_secs)

    def get(self, path: str) -> Any:
        return json.loads(self.kubectl("get", "--raw", path))

    def deployment(self) -> Any:
        return self.get("/apis/apps/v1/namespaces/default/deployments/web")

    def progress(self) -> str:
        try:
            status = self.deployment()["status"]
        except Failure:
            return "no Deployment"
        return f"{status.get('readyReplicas', 0)} of {status.get('replicas', 0)} pods ready, {status.get('updatedReplicas', 0)} updated"

    def running_pods(self) -> dict[str, int]:
        """The restarts of each, including those that are terminating."""
        pods = self.get("/api/v1/namespaces/default/pods?labelSelector=app%3Dweb&fieldSelector=status.phase%3DRunning")["items"]
        return {pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods}

    def page(self, timeout_secs: float = REQUEST_SECS) -> str:
        """The name of the pod that answers through the Ingress."""
        connection = http.client.HTTPConnection(self.machine.address, timeout=timeout_secs)
        try:
            connection.request("GET", "/hostname", headers={"Host": "web.test"})
            response = connection.getresponse()
            body = response.read().decode(errors="replace").strip()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"the Ingress does not answer: {error!r}") from None
        finally:
            connection.close()
        if response.status != 200:
            raise Failure(f"the Ingress answers {response.status}: {body}")
        return body

    def problems(self) -> set[str]:
        # It exits with 1 if a problem is an error.
        report = json.loads(self.on_machine("skiff status -o json || [ $? = 1 ]") or "null")
        if report is None:
            raise Failure("`skiff status` printed no report")
        return {f"{problem['reason']}: {problem['message']}" for problem in report["problems"]}

    def console(self) -> str:
        return self.machine.console.read_text(errors="replace")

    def save_console(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(self.machine.console, self.out / f"console-{self.boots}.log")

    def save_evidence(self) -> None:
        self.save_console()
        sources: dict[str, Callable[[], str]] = {
            "objects.txt": lambda: self.kubectl("get", "nodes,pods,events", "-o", "wide"),
            "proc.txt": lambda: self.machine.run(SAMPLE_COMMAND, 60),
            "skiff.log": lambda: self.machine.run(self.machine.log_command, 60),
            "containerd.log": lambda: self.machine.run("tail -n 2000 /var/lib/skiff/agent/containerd/containerd.log", 60),
        }
        for name, read in sources.items():
            try:
                (self.out / name).write_text(read())
            except Failure as failure:
                self.say(f"cannot save {name}: {failure}")

    def print_table(self) -> None:
        columns = list(dict.fromkeys(column for row in self.rows.values() for column in row))
        print("PSS and memory in MiB; node is skiff, containerd and the shims; major faults since the row before")
        print("| stage | " + " | ".join(columns) + " |")
        print("| --- " * (len(columns) + 1) + "|")
        for name, row in self.rows.items():
            print(f"| {name} | " + " | ".join(str(row.get(column, "")) for column in columns) + " |", flush=True)

    def say(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - self.started:5.0f}s [{self.stage_name}] {text}", flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("machine", choices=("board", "debian", "agent"))
    parser.add_argument("file", type=Path, help="of a release, with its runtime")
    parser.add_argument("--memory", type=int, metavar="MB")
    parser.add_argument("--pods", type=int)
    parser.add_argument("--minutes", type=float, default=60, help="default: 60")
    parser.add_argument("--stages", help="separated by commas; may be empty")
    parser.add_argument("--hold-secs", type=int, default=300, help="how long the 100 replicas stay (default: 300)")
    parser.add_argument("--wait-secs", type=int, default=1800, help="limit of each wait for a state (default: 1800)")
    parser.add_argument("--answer-secs", type=int, default=10, help="limit of a request to the API or a login (default: 10)")
    parser.add_argument("--server", type=Path, help="binary of the agent's server, if this host cannot run the file")
    parser.add_argument("--out", type=Path, help="directory for the logs (default: a temporary one)")
    parser.add_argument("--keep", action="store_true", help="leave the machine running, whatever the result")
    parser.add_argument("--remove", action="store_true", help="only remove a machine that was left running")
    options = parser.parse_args()

    is_agent = options.machine == "agent"
    options.memory = options.memory or (192 if is_agent else 256)
    options.pods = options.pods or {"board": 20, "debian": 10, "agent": 3}[options.machine]
    if options.stages is None:
        options.stages = "rollout,cut" if is_agent else ",".join(STAGES)
    options.stages = set(options.stages.split(",")) - {""}
    if not options.stages <= set(STAGES):
        parser.error(f"the stages are {', '.join(STAGES)}")
    if not options.file.is_file():
        parser.error(f"{options.file} is not a file")
    return options


def choose_machine(options: argparse.Namespace) -> Machine:
    file = options.file.resolve()
    if options.machine == "agent":
        return Agent(file, options.memory, (options.server or file).resolve())
    return Board(file, options.memory) if options.machine == "board" else Debian(file, options.memory)


def main() -> int:
    options = parse_options()
    machine = choose_machine(options)
    if options.remove:
        machine.remove()
        return 0
    if machine.exists():
        sys.exit(f"the network namespace {machine.namespace} is in use: --remove ends its machines")

    options.out = options.out or Path(tempfile.mkdtemp(prefix="skiff-small-"))
    options.out.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    scenario = Scenario(machine, options)
    scenario.say(f"{options.machine} with {options.memory} MB and {options.pods} pods; logs in {options.out}")

    verdict = ""
    try:
        try:
            scenario.run()
            verdict = "; ".join(f"MISSED {miss}" for miss in scenario.misses)
        except Failure as failure:
            verdict = f"FAILED in the stage '{scenario.stage_name}': {failure}"
            scenario.say(verdict)
        except KeyboardInterrupt:
            print(f"interrupted in the stage '{scenario.stage_name}'", flush=True)
            return 130
        for probe in scenario.probes.values():
            probe.pause()
        scenario.save_evidence()
    finally:
        scenario.save_console()
        scenario.print_table()
        if options.keep:
            scenario.say(f"a shell: {machine.shell_command}")
            scenario.say(f"the API: ip netns exec {machine.namespace} kubectl --kubeconfig {options.out}/kubeconfig")
        else:
            machine.remove()
    scenario.say(f"{verdict or 'passed'}; logs in {options.out}")
    return 1 if verdict else 0


if __name__ == "__main__":
    sys.exit(main())
