"""Asks pyright's language server what an editor shows when the pointer rests on a name."""

import json
import subprocess
import sys
from pathlib import Path


def hovers(file: Path, places: list[tuple[int, int]]) -> list[str]:
    """The text for each place in the file: a line and a column, counted from 0."""
    command = [Path(sys.executable).with_name("pyright-langserver"), "--stdio"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:

        def send(**message):
            body = json.dumps({"jsonrpc": "2.0", **message}).encode()
            server.stdin.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
            server.stdin.flush()

        def call(method, **params):
            send(id=method, method=method, params=params)
            while True:
                length = int(server.stdout.readline().split(b":")[1])
                server.stdout.readline()
                message = json.loads(server.stdout.read(length))
                if message.get("id") == method:
                    return message["result"]

        try:
            call("initialize", rootUri=file.parent.as_uri(), capabilities={})
            send(method="initialized", params={})
            settings = {"python": {"pythonPath": sys.executable}}
            send(method="workspace/didChangeConfiguration", params={"settings": settings})
            document = {"uri": file.as_uri(), "languageId": "python", "version": 1, "text": file.read_text()}
            send(method="textDocument/didOpen", params={"textDocument": document})
            found = [
                call("textDocument/hover", textDocument=document, position={"line": line, "character": column})
                for line, column in places
            ]
            call("shutdown")
        finally:
            send(method="exit")
    return [each["contents"]["value"] if each else "" for each in found]
