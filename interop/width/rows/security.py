"""TLS and authentication, on the small store."""

import functools

import api
import certificates
import costs
from catalog import Fixture
from clients import Grpc, Http
from data import key
from protobuf import Message, encode
from rows.common import GET_128, JSON_GET, LIST_1K, calls, connect_and_get, ctl, get, put, start_small
from rows.watches import watched_puts
from servers import Side

PASSWORD = b"secret"
READ_WRITE = 2


def start_with_mutual_tls(side: Side, algorithm: certificates.Algorithm) -> None:
    side.certificates = files = certificates.issue(side.folder, algorithm, side.host)
    side.tls = files.context(is_http2=True)
    start_small(side, "--cert-file", files.certificate, "--key-file", files.key, "--trusted-ca-file", files.ca, "--client-cert-auth")


rsa = Fixture(functools.partial(start_with_mutual_tls, algorithm="rsa"), "rsa")
ecdsa = Fixture(functools.partial(start_with_mutual_tls, algorithm="ecdsa"), "ecdsa")
for fixture in rsa, ecdsa:
    fixture.add(f"tls-connect-{fixture.name}", connect_and_get(100))
    fixture.add(f"ctl-get-tls-{fixture.name}", ctl("get", key(1), count=8))


@ecdsa.row()
def json_get_connect_tls(side: Side) -> None:
    assert side.certificates
    tls = side.certificates.context(is_http2=False)
    with costs.timed(side, 100):
        for _ in range(100):
            with Http(side.address, tls) as client:
                client.call("POST", "/v3/kv/range", JSON_GET)


ecdsa.add("tls-get", calls(1000, "KV/Range", get))
ecdsa.add("tls-list-1k", calls(60, "KV/Range", LIST_1K))


def log_in(client: Grpc, user: bytes) -> bytes:
    return Message(client.call("Auth/Authenticate", encode({1: user, 2: PASSWORD}))).data(2)


def connect_as(side: Side, user: bytes) -> Grpc:
    with side.connect() as anonymous:
        return side.connect(log_in(anonymous, user))


def enable_auth(side: Side, role_count: int = 1, *, app_is_root: bool = False) -> None:
    """Gives the user `app` so many roles, each with one prefix. Without a certificate, the rows' client logs in as that user."""
    names = [b"role%04d" % n for n in range(role_count - 1)] + [b"app"]
    permissions = {name: encode({1: READ_WRITE, 2: b"/%s/" % name, 3: b"/%s0" % name}) for name in names}
    grants = [(b"root", b"root"), *((b"app", name) for name in names)]
    if app_is_root:
        grants.append((b"app", b"root"))
    side.grpc.calls("Auth/UserAdd", [encode({1: user, 2: PASSWORD}) for user in (b"root", b"app")])
    side.grpc.calls("Auth/RoleAdd", [encode({1: name}) for name in [b"root", *names]], in_flight=32)
    side.grpc.calls("Auth/RoleGrantPermission", [encode({1: name, 2: permission}) for name, permission in permissions.items()], in_flight=32)
    side.grpc.calls("Auth/UserGrantRole", [encode({1: user, 2: role}) for user, role in grants], in_flight=32)
    side.grpc.call("Auth/AuthEnable")
    if not side.tls:
        side.grpc = connect_as(side, b"app")


@Fixture
def password(side: Side) -> None:
    start_small(side)
    enable_auth(side)


@Fixture
def jwt(side: Side) -> None:
    start_small(side, f"--auth-token=jwt,priv-key={certificates.issue(side.folder, 'rsa', side.host).key},sign-method=RS256")
    enable_auth(side)


@Fixture
def certificate(side: Side) -> None:
    start_with_mutual_tls(side, "ecdsa")
    enable_auth(side)


@Fixture
def roles(side: Side) -> None:
    start_small(side)
    enable_auth(side, 1000)


def authenticate(side: Side) -> None:
    with side.connect() as anonymous:
        costs.repeat(side, 6, lambda _: log_in(anonymous, b"app"))


for fixture in password, jwt, certificate, roles:
    fixture.add(f"{fixture.name}-get", calls(700, "KV/Range", get))
    fixture.add(f"{fixture.name}-put", calls(300, "KV/Put", put, writes=True))
password.add("password-authenticate", authenticate)
jwt.add("jwt-authenticate", authenticate)


@password.row()
def user_add(side: Side) -> None:
    with connect_as(side, b"root") as root:
        costs.repeat(side, 5, lambda n: root.call("Auth/UserAdd", encode({1: b"u%d-%d" % (side.round, n), 2: PASSWORD})))


@password.row()
def password_first_login(side: Side) -> None:
    """Quorate remembers a password that was right, so `password-authenticate` does not show the cost of bcrypt."""
    users = [b"new%d-%d" % (side.round, n) for n in range(5)]
    with connect_as(side, b"root") as root:
        root.calls("Auth/UserAdd", [encode({1: user, 2: PASSWORD}) for user in users])
    with side.connect() as anonymous:
        costs.repeat(side, len(users), lambda n: log_in(anonymous, users[n]))


password.add("ctl-get-password", ctl(b"--user=app:" + PASSWORD, "get", key(1), count=4))
password.add("password-watch", lambda side: watched_puts(side, api.watch(key(1)), 100, lambda _: put(1)))
roles.add("roles-txn-128-gets", calls(50, "KV/Txn", GET_128))


@roles.row()
def roles_list(side: Side) -> None:
    with connect_as(side, b"root") as root:
        costs.repeat(side, 100, lambda _: root.call("Auth/RoleList"))


@roles.row()
def roles_grant_then_get(side: Side) -> None:
    with connect_as(side, b"root") as root, costs.timed(side, 50, writes=True):
        for number in range(50):
            root.call("Auth/RoleGrantPermission", encode({1: b"role0001", 2: encode({2: b"/%d/%d" % (side.round, number)})}))
            side.grpc.call("KV/Range", get(number))


FIXTURES = rsa, ecdsa, password, jwt, certificate, roles
