#!/usr/bin/env python3
"""PyTorch starts our server itself, and lets the workers of a job find each other through it. $TORCHELASTIC_ETCD_BINARY_PATH is our binary.

Two launchers with two workers each. One worker fails at first, so that all have to meet a second time.
"""

import os
import pathlib
import subprocess
import sys

import torch
import torch.distributed
from torch.distributed.elastic.rendezvous.etcd_server import EtcdServer


def work():
    torch.distributed.init_process_group("gloo")
    if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0" and torch.distributed.get_rank() == 0:
        sys.exit("this worker fails")
    total = torch.tensor(torch.distributed.get_rank())
    torch.distributed.all_reduce(total)
    pathlib.Path(os.environ["WORK"], f"rank{torch.distributed.get_rank()}").write_text(str(total.item()))
    torch.distributed.destroy_process_group()


def launch(endpoint):
    return subprocess.Popen([
        sys.executable, "-m", "torch.distributed.run", "--nnodes=2", "--nproc-per-node=2", "--max-restarts=2", "--rdzv-id=interop",
        "--rdzv-backend=etcd", f"--rdzv-endpoint={endpoint}", "--local-addr=localhost", __file__,
    ])


if "TORCHELASTIC_RUN_ID" in os.environ:
    work()
else:
    server = EtcdServer()
    server.start()
    launchers = [launch(server.get_endpoint()) for _ in range(2)]
    assert [launcher.wait() for launcher in launchers] == [0, 0]
    sums = [pathlib.Path(os.environ["WORK"], f"rank{rank}").read_text() for rank in range(4)]
    assert sums == ["6"] * 4, sums
    server.stop()
    print("four workers have met")
