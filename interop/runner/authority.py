"""Certificates, made with OpenSSL."""

import pathlib
import shutil

from clusters import WORK, run

NEW = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]


def issue(directory: str, authority: str, names: str, subject: str = "/O=test") -> pathlib.Path:
    """Returns a new directory with tls.crt, tls.key and ca.crt, for servers and clients. An authority is created at its first use."""
    path, ca, ca_key = WORK / directory, WORK / f"{authority}.crt", WORK / f"{authority}.key"
    if not ca.exists():
        run(*NEW, "-subj", f"/CN={authority}", "-keyout", ca_key, "-out", ca, "-addext", "keyUsage=keyCertSign")
    path.mkdir()
    shutil.copy(ca, path / "ca.crt")
    run(*NEW, "-subj", subject, "-keyout", path / "tls.key", "-out", path / "tls.crt", "-CA", ca, "-CAkey", ca_key,
        "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth")
    return path
