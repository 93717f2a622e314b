"""The commands and the samples of docs/applications, against Quorate and etcd."""

import base64
import re
import shutil

from clusters import OURS, WORK, eventually, run
from reader import ROOT, SERVERS, VENV, Process, Shell, blocks, serve, use_cached_packages, wait_for_text

VALUES = {"server": list(SERVERS), "language": ["go", "python"]}
TIMED_OUT, CURL_TIMED_OUT = 124, 28
SAMPLES = {"transaction", "watch", "discovery", "lock", "leader"}
GO = """package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var samples = map[string]func(context.Context, *clientv3.Client) error{%s}

func main() {
	client, err := clientv3.NewFromURL(os.Getenv("ETCDCTL_ENDPOINTS"))
	if err == nil {
		err = samples[os.Args[1]](context.Background(), client)
	}
	if err != nil {
		log.Fatal(err)
	}
}
"""
PYTHON = """import os, time, etcd3
client = etcd3.client(*os.environ["ETCDCTL_ENDPOINTS"].removeprefix("http://").split(":"), timeout=10)
"""


def encoded(text):
    return re.escape(base64.b64encode(text.encode()).decode())


def get(key):
    return run(OURS, "ctl", "get", key, "--print-value-only").strip()


def test_commands(server):
    page = {name: text for name, text in blocks("applications").items() if not name.endswith((" in Go", " in Python"))}
    serve(server)
    shell = Shell("shell")

    def paste(name, expected="", *statuses):
        return shell.paste(page.pop(name), expected, statuses)

    paste("demo", "^OK\n$")
    paste("curl", encoded("hello"))
    shell.paste(page["transaction with curl"], '"succeeded":true')
    shell.paste("quorate ctl del /names/ada")
    paste("transaction", "^SUCCESS\n\nOK\n\nOK\n$")
    assert "succeeded" not in paste("transaction with curl", encoded("user-17"))
    paste("watch", "PUT\n/app/log-level\ndebug\nDELETE\n/app/log-level\n", TIMED_OUT)
    paste("watch with curl", encoded("debug") + ".*DELETE", CURL_TIMED_OUT)
    paste("discovery", "^OK\n/services/web/1\n10.0.0.7:8080\n$")
    paste("expiry")
    eventually("the lease expires", lambda: not get("/services/web/1"))
    paste("discovery with curl", '"TTL":"5"')
    paste("fenced write", "^SUCCESS\n\nOK\n$")
    paste("lock", r"^working with token \d+\n$")
    paste("job", "^working\n$")
    shell.paste("quorate ctl lock /locks/nightly -- sh -c 'exit 7'", statuses=[7])
    paste("election")
    wait_for_text(WORK / "leaders.out", "host-a")
    paste("leader", "\nhost-a\n$")
    paste("leader with curl", encoded("host-a"))
    paste("resign")
    wait_for_text(WORK / "leaders.out", "host-b")
    paste("leaders", "host-a.*host-b")
    paste("preview", r"\+info.*Nothing was written")
    paste("import", "Wrote 1 change")
    paste("diff", "1 unchanged")
    paste("export", "Exported 1 key.*log-level")
    assert not page, f"not run: {list(page)}"


def commands_of(language):
    """Returns a command for each sample of a language."""
    suffix = f" in {language.title()}"
    samples = {name.removesuffix(suffix): text for name, text in blocks("applications").items() if name.endswith(suffix)}
    assert set(samples) == SAMPLES
    if language == "python":
        return {name: [VENV / "bin/python", "-uc", PYTHON + text] for name, text in samples.items()}
    use_cached_packages()
    module = WORK / "module"
    module.mkdir()
    for file in ("go.mod", "go.sum"):
        shutil.copy(ROOT / "interop/clients/go" / file, module)
    function = '\n"%s": func(ctx context.Context, client *clientv3.Client) error {\n%sreturn nil\n},\n'
    (module / "main.go").write_text(GO % "".join(function % sample for sample in samples.items()))
    run("go", "-C", module, "build", "-o", "samples", ".")
    return {name: [module / "samples", name] for name in samples}


def test_samples(language, server):
    commands = commands_of(language)
    serve(server)
    assert run(*commands["transaction"]) == ""
    assert get("/users/user-17/name") == "ada"
    assert run(*commands["transaction"]) == "taken by user-17\n"

    run(OURS, "ctl", "put", "/app/old", "1")
    watch = Process("watch", *commands["watch"])
    watch.prints("/app/old")
    run(OURS, "ctl", "put", "/app/new", "2")
    run(OURS, "ctl", "del", "/app/old")
    watch.prints(r"\n(?!.*/app/old).*/app/new.*\n$")

    instance = Process("instance", *commands["discovery"])
    eventually("the instance is registered", lambda: get("/services/web/1"))
    run(OURS, "ctl", "lease", "revoke", run(OURS, "ctl", "lease", "list").split()[-1])
    instance.prints("the registration has ended")

    assert run(*commands["lock"]).lower() == "written: true\n"
    assert get("/report") == "done"

    assert run(*commands["leader"]) == ""
    # The key that sorts first is not the oldest.
    run(OURS, "ctl", "put", "/elections/scheduler/2", "host-a")
    run(OURS, "ctl", "put", "/elections/scheduler/1", "host-b")
    assert run(*commands["leader"]) == "host-a leads\n"
