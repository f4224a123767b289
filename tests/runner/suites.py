"""Which jobs each suite has. Every Rust test is either in `default` or in `extra`."""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import cargo
from job import Job

ISOLATE = "tools/lab/isolate"
SHIM_TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "shim").resolve()
SHIM = ["--manifest-path=src/node/shim/Cargo.toml", f"--target-dir={SHIM_TARGET}"]
# The test programs that start skiff, with their stages.
STAGES = {"api": "API", "node": "nodes", "power": "power cuts"}

# The following patterns match "PROGRAM TEST".
# These tests simulate faults for long, pack releases, or start a cluster of their own for one feature of nodes.
EXTRA = re.compile(r"^skiff_sim (seeds|disk|etcd|elections|failover)_tests::|^power |^node (three|releases|bare|tunnel|nodes::\w+)::")
# These tests need root, read bulk data, or wait for real timeouts.
NOT_QUICK = re.compile(
    r"mounted_tests::|responses_to_changed_objects|(seeds|disk|etcd|refusals)_tests::|tests::(chaos|cluster|etcd)"
    r"|(disk|s3|sealed|certificate_manager|join)::tests::|a_stuck_writer|deep_directory_trees|the_etcd_backend"
)
SEVERAL_NODES = re.compile(r"^node (nodes|three|tunnel)::")
LONG = re.compile(r"^power |three_servers|responses_to_changed_objects|a_large_snapshot| (extremes|kms|tunnel)::|etcd::|::csi::")
UPSTREAM_FILES = {
    "k8s-1.36": re.compile("reference_documents_are_served|the_builtin_table_matches|reference_objects_round_trip"),
    "fidelity/cases": re.compile("create_responses_match_upstream|column_definitions_match_upstream"),
    "differential": re.compile("responses_to_changed_objects"),
}
UPSTREAM = Path(os.environ.get("SKIFF_UPSTREAM") or "target/upstream")


def default() -> Iterator[Job]:
    yield from end_to_end()
    yield script("compatibility", "tests/compat/check.py", binary())
    for name in "agent-starts-its-pods-offline", "members-form-a-quorum", "destination-restores-whole":
        yield check("compatibility", f"releases/recorded-{name}")
    for folder in "tests/runner", "tests/compat":
        yield script("tools", "python3", "-B", "-m", "unittest", "discover", folder)
    yield script("tools", "python3", "-B", "tools/lab/test_isolate.py")
    yield script("tools", "env", "--chdir=tests/upstream", "python3", "-Bm", "unittest", "comparison.test_frame", "comparison.test_judge")
    yield script("tools", "tests/cluster/soak/test_rules.py")

    # Those that mostly wait come first, and run while the others are compiled.
    yield from rust_tests(cargo.build("--workspace", "--test=node", "--test=api"), lambda name: not EXTRA.search(name))
    others = (program for program in cargo.build("--workspace") if program.name not in ("node", "api"))
    yield from rust_tests(others, lambda name: not EXTRA.search(name))
    yield from shim_units()


def extra() -> Iterator[Job]:
    yield from rust_tests(cargo.build("--workspace"), EXTRA.search)
    yield from slow_clients()
    list(cargo.build(*SHIM))
    yield from shim_scenarios()


def quick() -> Iterator[Job]:
    yield script("lint", "cargo", "fmt", "--all", "--check")
    programs = cargo.build("--workspace", "--lib", "--test=tidy", "--test=roundtrip", "--test=schemagen")
    yield from rust_tests(programs, lambda name: not NOT_QUICK.search(name))


def release() -> Iterator[Job]:
    yield from end_to_end()
    yield from slow_clients()


def shim() -> Iterator[Job]:
    yield from shim_units()
    yield from shim_scenarios()


SUITES = {suite.__name__: suite for suite in (default, extra, quick, release, shim)}


def end_to_end() -> Iterator[Job]:
    for program in cargo.build("--workspace", "--test=e2e"):
        # Its node takes over the network that it runs in.
        yield Job("containers", "e2e", [ISOLATE, program.path], priority=4)
    yield script("API", "target/client/bin/python3", "tests/api/clients/python.py")


def slow_clients() -> Iterator[Job]:
    yield script("training", ISOLATE, "env", "TRAIN_PERCENT=10", "sh", "benches/train.sh", binary())
    # Chromium aborts its requests when an interface changes, and other tests add and remove some.
    yield script("dashboard", ISOLATE, "--network=loopback", "node", "tests/api/clients/dashboard.mjs", "target/browser")
    command = ["target/client/bin/python3", "tests/api/clients/manifests.py", str(UPSTREAM / "manifests.tar.xz")]
    yield Job("published manifests", command[1], command, priority=3, lacks=missing_upstream("manifests.tar.xz"))


def shim_units() -> Iterator[Job]:
    # Its tests start the shim, which may be linked last.
    return rust_tests(list(cargo.build(*SHIM)), lambda _: True)


def shim_scenarios() -> Iterator[Job]:
    program = os.environ.get("SKIFF_RUNTIME_SHIM") or str(SHIM_TARGET / "debug/containerd-shim-runc-v2")
    for name in "node/shim-serves-containers", "node/build-from-source-brings-the-shim":
        yield check("shim", name, SKIFF_RUNTIME_SHIM=program)


def rust_tests(programs: Iterable[cargo.Program], is_chosen: Callable[[str], object]) -> Iterator[Job]:
    for program in programs:
        for test in program.tests():
            if is_chosen(name := f"{program.name} {test}"):
                is_large = bool(SEVERAL_NODES.search(name))
                # A mount namespace that another job makes would keep a copy of their disks mounted, and so block an unmount.
                isolation = [str(Path(ISOLATE).resolve())] if program.name == "power" else []
                yield Job(
                    stage=STAGES.get(program.name, "simulations" if EXTRA.search(name) else "units"),
                    name=name,
                    command=[*isolation, program.path, "--exact", "--nocapture", test],
                    directory=program.package_dir,
                    variables={"CARGO_MANIFEST_DIR": str(program.package_dir)},
                    slots=1 + is_large,
                    priority=2 * bool(LONG.search(name)) + is_large,
                    lacks=missing_for(name),
                )


def missing_for(name: str) -> str | None:
    if "survive_power_cuts" in name and not os.path.exists("/dev/fuse"):
        return "/dev/fuse"
    return next((missing_upstream(file) for file, users in UPSTREAM_FILES.items() if users.search(name)), None)


def missing_upstream(file: str) -> str | None:
    # Whoever names the folder asks for these tests, so they then fail without their files.
    return None if os.environ.get("SKIFF_UPSTREAM") or (UPSTREAM / file).exists() else str(UPSTREAM / file)


def script(stage: str, *command: str) -> Job:
    return Job(stage, " ".join(command), list(command), priority=2)


def check(stage: str, name: str, **variables: str) -> Job:
    command = ["tests/cluster/checks/run", f"{name}.sh"]
    return Job(stage, name, command, variables=variables | {"SKIFF_BIN": binary()}, slots=2, priority=1)


def binary() -> str:
    return os.environ["SKIFF_BINARY"]
