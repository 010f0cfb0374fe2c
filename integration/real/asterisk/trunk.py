#!/usr/bin/python3
"""Listens as a trunk on TCP or TLS. Prints the source and the Via address of each first request.

trunk.py PORT [CERTIFICATE_AND_KEY]
"""

import re
import socket
import ssl
import sys


def main() -> None:
    """Runs until it is killed."""
    server = socket.create_server(("203.0.113.1", int(sys.argv[1])))
    socket.setdefaulttimeout(10)
    if len(sys.argv) > 2:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(sys.argv[2])
        server = context.wrap_socket(server, server_side=True)
    while True:
        try:
            client, (source, _) = server.accept()
            with client:
                request = client.recv(4096).decode("latin-1")
        except OSError:
            continue
        if via := re.search(r"Via: SIP/2.0/(\w+) ([\d.]+)", request):
            print(f"{via[1]} from {source} names {via[2]}", flush=True)


if __name__ == "__main__":
    main()
