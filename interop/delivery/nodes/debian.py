"""A Debian that systemd has booted. Debian's etcd-server is installed, and has not run yet."""

import contextlib
import pathlib
import shutil
from collections.abc import Iterator

from clusters import run
from machines import PROGRAMS, TIMEOUT, Machine, package

UNITS = "/etc/systemd/system"
INSTALL = "apt-get install --yes /quorate.deb"
UPGRADE = "dpkg --install /quorate.deb"


class Debian(Machine):
    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.root, upper, work = (self.files / name for name in ["root", "upper", "work"])
        for path in [self.root, upper, work]:
            path.mkdir()
        run("mount", "-t", "overlay", "-o", f"lowerdir={PROGRAMS}/debian,upperdir={upper},workdir={work}", "overlay", self.root)
        shutil.copy(package("quorate_*_amd64.deb"), self.root / "quorate.deb")
        shutil.copy(PROGRAMS / "etcd-server.deb", self.root)
        self.write("/etc/hostname", self.name)
        self.write("/etc/hosts", "127.0.0.1 localhost\n")
        self.write("/etc/resolv.conf", "")

    def path(self, inside: str) -> pathlib.Path:
        return self.root / inside.lstrip("/")

    def write(self, inside: str, text: str) -> None:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)

    @contextlib.contextmanager
    def added(self, inside: str, line: str) -> Iterator[None]:
        """Appends a line to a file, for the length of a `with` block."""
        text = self.path(inside).read_text()
        self.write(inside, f"{text}{line}\n")
        yield
        self.write(inside, text)

    def boot(self) -> None:
        self.launch(["PATH=/usr/sbin:/usr/bin"], "systemd-nspawn", "--quiet", "--boot", f"--directory={self.root}", f"--machine={self.name}",
                    "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off")
        self.wait_for("systemctl is-active basic.target")

    def reboot(self) -> None:
        self.process.terminate()
        self.process.wait(TIMEOUT)
        self.boot()

    def show(self, unit: str, name: str) -> str:
        return self.sh(f"systemctl show --value --property={name} {unit}").strip()

    def program(self, unit: str = "etcd") -> str:
        """Returns the file that the unit runs."""
        return self.sh(f"readlink /proc/{self.show(unit, 'MainPID')}/exe").strip()

    def upgrade(self, unit: str = "etcd") -> None:
        """Installs the package again, which has to restart the unit."""
        process = self.show(unit, "MainPID")
        self.sh(UPGRADE)
        self.wait_for(f"test ! -e /proc/{process}; systemctl is-active {unit}")

    def offer_etcd_server(self) -> None:
        """Gives apt a repository with Debian's etcd-server as version 99."""
        self.sh("""dpkg-deb --raw-extract /etcd-server.deb /offer; sed -i 's/^Version:.*/Version: 99/' /offer/DEBIAN/control
            mkdir /repository; cd /repository; dpkg-deb -Znone --build /offer offer.deb
            { cat /offer/DEBIAN/control; echo Filename: ./offer.deb; stat --format='Size: %s' offer.deb
              echo "SHA256: $(sha256sum <offer.deb | cut -c -64)"; } >Packages
            rm -f /etc/apt/sources.list.d/*
            echo 'deb [trusted=yes] file:/repository ./' >/etc/apt/sources.list; apt-get update""")
