"""The TLS settings of connections and probes."""

import os
import ssl

import certifi


def default_context() -> ssl.SSLContext:
    """Trusts certifi's CAs, because some installations of Python find none of the system's."""
    if file := os.environ.get("SSL_CERT_FILE"):
        return ssl.create_default_context(cafile=file)
    if directory := os.environ.get("SSL_CERT_DIR"):
        return ssl.create_default_context(capath=directory)
    return ssl.create_default_context(cafile=certifi.where())


def for_handshake(tls: ssl.SSLContext) -> ssl.SSLContext:
    """The caller may share the context with a library that offers HTTP/2."""
    tls.set_alpn_protocols(["http/1.1"])
    return tls
