#!/usr/bin/python3
"""Serves the images pbx:1, pbx:2 and pbx:3 on loopback. Each has busybox, and its tag in /version."""

import hashlib
import io
import json
import subprocess
import tarfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
bodies = {"": b"{}"}


def store(kind: str, body: bytes) -> dict[str, object]:
    digest = "sha256:" + hashlib.sha256(body).hexdigest()
    bodies[digest] = body
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(body)}


def add_image(tag: str) -> None:
    files, version = io.BytesIO(), tarfile.TarInfo("version")
    version.size = len(tag)
    with tarfile.open(fileobj=files, mode="w") as archive:
        archive.add("/usr/bin/busybox", "bin/busybox")
        archive.addfile(version, io.BytesIO(tag.encode()))
    layer = store("layer.v1.tar", files.getvalue())
    settings = {
        "architecture": subprocess.getoutput("dpkg --print-architecture"),
        "os": "linux",
        "created": f"2026-01-0{tag}T00:00:00Z",
        "config": {"Labels": {"product": "PBX", "version": tag}},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    }
    config = store("config.v1+json", json.dumps(settings).encode())
    bodies[tag] = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer]}).encode()
    store("manifest.v1+json", bodies[tag])


class Registry(BaseHTTPRequestHandler):
    # Docker tries TLS first, and this server would wait for the end of a line.
    timeout = 1

    def do_GET(self) -> None:
        body = bodies[self.path.rsplit("/", 1)[1]]
        self.send_response(200)
        self.send_header("Content-Type", MANIFEST)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


for number in "123":
    add_image(number)
ThreadingHTTPServer(("127.0.0.1", 5000), Registry).serve_forever()
