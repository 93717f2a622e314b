"""Certificates, made with OpenSSL. Unlike those of runner/authority.py, they can have RSA keys."""

import pathlib
import ssl
import subprocess
from typing import Literal, NamedTuple

type Algorithm = Literal["rsa", "ecdsa"]

NEW_KEY = {"rsa": ["rsa:2048"], "ecdsa": ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"]}


class Certificates(NamedTuple):
    ca: pathlib.Path
    certificate: pathlib.Path
    key: pathlib.Path

    def context(self, *, is_http2: bool) -> ssl.SSLContext:
        """Returns the settings of a client, which shows the certificate if the server asks for one."""
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.certificate, self.key)
        if is_http2:
            context.set_alpn_protocols(["h2"])
        return context


def issue(folder: pathlib.Path, algorithm: Algorithm, host: str) -> Certificates:
    """Makes a CA, and one certificate for the server at `host` and for the user `app`."""
    ca, ca_key, certificate, key = (folder / f"{name}.pem" for name in ("ca", "ca-key", "certificate", "key"))

    def request(*arguments: str | pathlib.Path) -> None:
        subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", *NEW_KEY[algorithm], *arguments], check=True, capture_output=True)

    request("-subj", "/CN=ca", "-keyout", ca_key, "-out", ca, "-addext", "keyUsage=keyCertSign")
    extensions = ["basicConstraints=CA:FALSE", f"subjectAltName=IP:{host}", "extendedKeyUsage=serverAuth,clientAuth"]
    options = [word for extension in extensions for word in ("-addext", extension)]
    request("-subj", "/CN=app", "-keyout", key, "-out", certificate, "-CA", ca, "-CAkey", ca_key, *options)
    return Certificates(ca, certificate, key)
