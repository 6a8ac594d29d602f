"""A relay on the loopback that counts the requests to a server."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

from sandbox import WAIT_SECONDS_MAX

PORT = 8470
RELAY_URL = f"http://127.0.0.1:{PORT}"
POLL_SECONDS = 0.02


@contextmanager
def relay_to(url: str) -> Iterator[list[str]]:
    """Pass each request for `RELAY_URL` on to `url`, and add its path to the list."""
    paths: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            paths.append(self.path)
            with closing(HTTPConnection(url.removeprefix("http://"), timeout=WAIT_SECONDS_MAX)) as connection:
                connection.request("GET", self.path, headers=dict(self.headers))
                response = connection.getresponse()
                body = response.read()

            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", PORT), Handler) as server:
        Thread(target=server.serve_forever, args=(POLL_SECONDS,)).start()
        try:
            yield paths
        finally:
            server.shutdown()
