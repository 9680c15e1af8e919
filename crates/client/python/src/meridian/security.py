"""TLS and logins."""

import base64
import os
from dataclasses import dataclass
from pathlib import Path

import grpc


@dataclass(frozen=True)
class Tls:
    """TLS settings. All files are in PEM format."""

    ca_file: str | os.PathLike[str] | None = None
    """The trusted CAs. Default: those that gRPC ships."""
    cert_file: str | os.PathLike[str] | None = None
    """The client certificate, for nodes that require one."""
    key_file: str | os.PathLike[str] | None = None
    server_name: str | None = None
    """The name that every node's certificate must have, instead of the host of its address."""


def _credentials(tls: Tls) -> grpc.ChannelCredentials:
    if (tls.cert_file is None) != (tls.key_file is None):
        raise ValueError("cert_file and key_file must be given together")
    files = (tls.ca_file, tls.key_file, tls.cert_file)
    ca, key, cert = (None if file is None else Path(file).read_bytes() for file in files)
    return grpc.ssl_channel_credentials(ca, key, cert)


def _authorization(user: str | None, password: str | None, token: str | None) -> str | None:
    if token is not None and (user is not None or password is not None):
        raise ValueError("give either a token, or a user and a password")
    if user is not None:
        if password is None or ":" in user:
            raise ValueError("a user needs a password, and a name without a colon")
        return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
    secret = token if token is not None else password
    if secret is not None and not (secret.isascii() and secret.isprintable()):
        raise ValueError("a token or single password must be printable ASCII")
    return None if secret is None else f"Bearer {secret}"
