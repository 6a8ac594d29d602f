"""An imitation of one S3 bucket, in memory, written from Amazon's API reference. It tests no signature."""

import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

from sandbox import Sandbox

NAME = "firm"
# ListObjectsV2 returns at most so many keys.
PAGE_KEYS = 1000


class Request(NamedTuple):
    """What a client asks. `action` is get, list, put, delete, or a step of an upload: begin, part or complete."""

    action: str
    key: str
    replaces: bool


class Answer(NamedTuple):
    """What the client gets."""

    status: int
    body: bytes = b""
    content_range: str = ""


def refusal(status: int, code: str) -> Answer:
    """Make an error as all three providers write it."""
    return Answer(status, _xml("Error", _xml("Code", code)).encode())


def _xml(tag: str, *content: object) -> str:
    return f"<{tag}>{''.join(map(str, content))}</{tag}>"


def _action(method: str, key: str, query: dict[str, str]) -> str:
    if method == "POST":
        return "begin" if "uploads" in query else "complete"
    if method == "PUT":
        return "part" if "partNumber" in query else "put"
    if method == "DELETE":
        return "delete"
    return "get" if key else "list"


class Bucket:
    """A server on the loopback of a sandbox. Each process that starts afterwards has its address, and dummy keys."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.objects: dict[str, bytes] = {}
        # Answers in place of the bucket, unless it gives None.
        self.rule: Callable[[Request], Answer | None] = lambda _: None
        self.requests: list[Request] = []
        self.lock = threading.Lock()
        self._uploads: dict[str, dict[int, bytes]] = {}
        self._upload_ids = count()

        server = ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (_Handler,), {"bucket": self}))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        sandbox.cleanup.callback(server.server_close)
        sandbox.cleanup.callback(server.shutdown)

        for name in [name for name in sandbox.environment if name.startswith("AWS_")]:
            del sandbox.environment[name]
        sandbox.environment.update(
            AWS_ENDPOINT=f"http://127.0.0.1:{server.server_port}",
            AWS_ALLOW_HTTP="true",
            AWS_ACCESS_KEY_ID="dummy",
            AWS_SECRET_ACCESS_KEY="dummy",
            AWS_REGION="us-east-1",
            NO_PROXY="*",
        )

    def segments(self) -> list[str]:
        """Give the keys of the segments, in order."""
        with self.lock:
            return sorted(key for key in self.objects if key.endswith(".tri"))

    def keys_of(self, action: str) -> list[str]:
        """Give the key of each request of one kind."""
        with self.lock:
            return [request.key for request in self.requests if request.action == action]

    def answer(self, http: BaseHTTPRequestHandler, body: bytes) -> Answer:
        """Do one request."""
        url = urlsplit(http.path)
        key, query = unquote(url.path).removeprefix(f"/{NAME}").lstrip("/"), dict(parse_qsl(url.query, True))
        action = _action(http.command, key, query)
        request = Request(action, key, action in {"put", "complete"} and key in self.objects)
        self.requests.append(request)

        if ruled := self.rule(request):
            return ruled
        if request.replaces and http.headers["If-None-Match"] == "*":
            return refusal(412, "PreconditionFailed")
        if action == "list":
            return self._list(query)
        if action == "get":
            return self._get(key, http.headers["Range"])
        return self._write(request, query, body)

    def _get(self, key: str, asked: str | None) -> Answer:
        if key not in self.objects:
            return refusal(404, "NoSuchKey")
        data = self.objects[key]
        if not asked:
            return Answer(200, data)
        first, last = map(int, asked.removeprefix("bytes=").split("-"))
        return Answer(206, data[first : last + 1], f"bytes {first}-{last}/{len(data)}")

    def _write(self, request: Request, query: dict[str, str], body: bytes) -> Answer:
        upload = query.get("uploadId", "")
        match request.action:
            case "begin":
                upload = str(next(self._upload_ids))
                self._uploads[upload] = {}
                return Answer(200, _xml("InitiateMultipartUploadResult", _xml("UploadId", upload)).encode())
            case "part":
                self._uploads[upload][int(query["partNumber"])] = body
            case "complete":
                self.objects[request.key] = b"".join(part for _, part in sorted(self._uploads.pop(upload).items()))
                return Answer(200, _xml("CompleteMultipartUploadResult", _xml("ETag", "tag")).encode())
            case "put":
                self.objects[request.key] = body
            case _ if not upload:
                self.objects.pop(request.key, None)
        return Answer(200)

    def _list(self, query: dict[str, str]) -> Answer:
        prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
        rests = (key.removeprefix(prefix) for key in self.objects if key.startswith(prefix))
        names = {prefix + (rest[: rest.find("/") + 1] or rest) for rest in rests}
        page = sorted(name for name in names if name > after)[: PAGE_KEYS + 1]

        rows = [self._row(name) for name in page[:PAGE_KEYS]]
        if len(page) > PAGE_KEYS:
            rows.append(_xml("NextContinuationToken", page[PAGE_KEYS - 1]))
        return Answer(200, _xml("ListBucketResult", *rows).encode())

    def _row(self, name: str) -> str:
        if name.endswith("/"):
            return _xml("CommonPrefixes", _xml("Prefix", name))
        date = _xml("LastModified", "2024-03-01T00:00:00Z")
        return _xml("Contents", _xml("Key", name), _xml("Size", len(self.objects[name])), date)


class _Handler(BaseHTTPRequestHandler):
    bucket: Bucket
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # A process can end during a request.
        with suppress(ConnectionError):
            super().handle()

    def _serve(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        with self.bucket.lock:
            answer = self.bucket.answer(self, body)

        self.send_response_only(answer.status)
        self.send_header("Content-Length", str(len(answer.body)))
        self.send_header("ETag", '"tag"')
        if answer.content_range:
            self.send_header("Content-Range", answer.content_range)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815
