"""Object stores on loopback, with dummy credentials. Each puts its credentials into the environment of this process."""

import atexit
import base64
import email.utils
import hmac
import os
import pathlib
import socket
import subprocess
import urllib.request

from clusters import WORK, eventually, ports, run

HERE = pathlib.Path(__file__).resolve().parent
SECRET = "ZHVtbXktc2VjcmV0LW9mLXRoZS10ZXN0cw=="


class Server:
    url: str
    command: list[str]

    def __init__(self) -> None:
        self.port: int = ports(1)[0]

    def start(self) -> None:
        with open(WORK / "store.log", "ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        atexit.register(self.process.kill)
        eventually("the store listens", self.listens, 60)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()


def s3_url(endpoint: str) -> str:
    os.environ.update(AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY=SECRET)
    return f"s3://bucket/prod?endpoint={endpoint}"


def azure_url(endpoint: str) -> str:
    os.environ.update(AZURE_STORAGE_ACCOUNT_NAME="dummy", AZURE_STORAGE_ACCOUNT_KEY=SECRET)
    return f"az://container/prod?endpoint={endpoint}/dummy"


class Minio(Server):
    """With the kind of certificate that MinIO's manual has people make: self-signed, and marked as a CA."""

    def __init__(self) -> None:
        super().__init__()
        certificates = WORK / "certificates"
        certificates.mkdir()
        (WORK / "minio/bucket").mkdir(parents=True)
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=minio", "-addext", "subjectAltName=IP:127.0.0.1",
            "-keyout", certificates / "private.key", "-out", certificates / "public.crt")
        os.environ.update(MINIO_ROOT_USER="dummy", MINIO_ROOT_PASSWORD=SECRET, MINIO_UPDATE="off", MINIO_BROWSER="off")
        self.url = s3_url(f"https://127.0.0.1:{self.port}&cacert={certificates}/public.crt")
        self.command = [f"{HERE}/../../.cache/minio/bin/minio", "server", f"--address=127.0.0.1:{self.port}",
                        f"--certs-dir={certificates}", f"{WORK}/minio"]
        self.start()


class Azurite(Server):
    def __init__(self) -> None:
        super().__init__()
        os.environ["AZURITE_ACCOUNTS"] = f"dummy:{SECRET}"
        self.url = azure_url(f"http://127.0.0.1:{self.port}")
        self.command = [f"{HERE}/node_modules/.bin/azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", str(self.port),
                        "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"]
        self.start()
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
        signed = ["PUT", *[""] * 11, *map(":".join, headers.items()), "/dummy/dummy/container", "restype:container"]
        signature = hmac.digest(base64.b64decode(SECRET), "\n".join(signed).encode(), "sha256")
        headers["Authorization"] = f"SharedKey dummy:{base64.b64encode(signature).decode()}"
        container = f"http://127.0.0.1:{self.port}/dummy/container?restype=container"
        urllib.request.urlopen(urllib.request.Request(container, headers=headers, method="PUT"))
