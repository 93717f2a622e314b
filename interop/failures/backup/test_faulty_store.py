"""A member keeps serving whatever a store answers. The store is a mock on loopback."""

import contextlib
import email.utils
import http.server
import threading
import time

from backups import FAST, put_all
from clusters import OURS, Cluster, eventually, metric
from servers import SECRET, azure_url, s3_url


def member(url_of, answer, *options):
    class Handler(http.server.BaseHTTPRequestHandler):
        def handle_any(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with contextlib.suppress(OSError):
                for piece in answer(self):
                    self.wfile.write(piece.encode())

        do_GET = do_HEAD = do_PUT = do_POST = handle_any

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cluster = Cluster("member", 1)
    # A first start needs a store that answers.
    cluster.start([OURS])
    cluster.stop()
    cluster.start([OURS], f"--backup-url={url_of(f'http://127.0.0.1:{server.server_port}')}", FAST, *options)
    return cluster


def serves_until(cluster, text, value_bytes=20):
    eventually(text, lambda: put_all(cluster, ["key"], value_bytes) or text in cluster.log(0).read_text(), 60)
    cluster.ctl("put", "key", "value")


def test_a_store_that_hangs_costs_the_buffer_and_five_seconds_of_a_stop():
    cluster = member(s3_url, lambda _: time.sleep(999), "--backup-buffer-bytes=1048576")
    serves_until(cluster, "buffer_full", 50_000)
    assert metric(cluster, "quorate_backup_buffered_bytes") < 4 << 20
    assert metric(cluster, "quorate_backup_confirmed_timestamp_seconds") == 0
    cluster.stop()
    assert "lacks this member's last changes" in cluster.log(0).read_text()


def test_an_endless_answer_is_cut_off():
    def answer(_):
        yield f"HTTP/1.1 500 Error\r\nContent-Length: {1 << 50}\r\n\r\n"
        yield from iter(lambda: "x" * 65536, None)

    serves_until(member(s3_url, answer), "does not end")


def test_a_refusal_is_logged_once_without_credentials():
    cluster = member(s3_url, lambda _: [f"HTTP/1.0 403 No\r\n\r\n<Error><Code>QuotaExceeded</Code><Token>{SECRET}</Token></Error>"])
    eventually("several attempts", lambda: metric(cluster, 'quorate_backup_failures_total{operation="upload"}') > 3)
    log = cluster.log(0).read_text()
    assert log.count("QuotaExceeded") == 1 and SECRET not in log


def test_an_answer_on_which_the_library_panics_stops_neither_member_nor_uploads():
    files = {}

    def answer(request):
        yield "HTTP/1.0 200 OK\r\nETag: 1\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n"
        if request.command == "PUT":
            files[request.path.removeprefix("/dummy/container/")] = email.utils.formatdate(usegmt=True), request.headers["Content-Length"]
        elif request.command == "GET":
            blobs = [f"<Blob><Name>{name}</Name><Properties><Last-Modified>{date}</Last-Modified><Content-Length>{size}</Content-Length>"
                     "<Content-Type/></Properties></Blob>" for name, (date, size) in list(files.items())]
            yield f"<EnumerationResults><Blobs>{''.join(blobs)}</Blobs></EnumerationResults>"
        else:
            # The result of a deletion that nobody has asked for.
            yield "--b\r\nContent-ID: 9999\r\n\r\nHTTP/1.1 404 No\r\nA: b\r\n\r\n\r\n--b--"

    cluster = member(azure_url, answer, "--backup-retention=1s", "--backup-snapshot-interval=500ms")
    serves_until(cluster, "client has failed on an answer")
    count = len(files)
    eventually("further uploads", lambda: len(files) > count + 2)
