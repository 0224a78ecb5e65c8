"""Nodes of a running cluster, which scripts reach as redis-cli does: by address, with its options for passwords and TLS."""

import os
import ssl
import sys
import time

from lib.node import Connection

LOADING = 3600  # seconds for which a node that loads its data is waited for


def add_options(parser):
    """Adds redis-cli's options to those of a script."""
    parser.add_argument("-a", "--pass", dest="password", metavar="PASSWORD", help="default: $REDISCLI_AUTH")
    parser.add_argument("--user", help="the user that the password belongs to")
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    for name, what in (("cert", "this client's certificate"), ("key", "its key"), ("cacert", "who signs the nodes' certificates")):
        parser.add_argument(f"--{name}", metavar="FILE", help=what)
    parser.add_argument("--cacertdir", metavar="FOLDER", help="a folder of such files")
    parser.add_argument("--sni", metavar="HOST", help="the name by which a node is asked for its certificate")
    parser.add_argument("--insecure", action="store_true", help="take any certificate")


class Access:
    """How all nodes are reached: redis-cli's options."""

    def __init__(self, args):
        password = args.password or os.environ.get("REDISCLI_AUTH")
        self.login = [word for word in (args.user, password) if word] if password else []
        self.sni, self.tls = args.sni, None
        if args.tls:
            self.tls = ssl.create_default_context(cafile=args.cacert, capath=args.cacertdir)
            # As redis-cli: who has signed the certificate counts, not the name in it.
            self.tls.check_hostname = False
            if args.insecure:
                self.tls.verify_mode = ssl.CERT_NONE
            if args.cert:
                self.tls.load_cert_chain(args.cert, args.key)

    def connect(self, host, port):
        def wrap(plain):
            return self.tls.wrap_socket(plain, server_hostname=self.sni) if self.tls else plain

        connection = Connection(port, host=host, wrap=wrap, errors="surrogateescape")
        if self.login:
            connection.call("AUTH", *self.login)
        return connection


class Member:
    """A node, by its address."""

    def __init__(self, address, access):
        host, _, port = address.rpartition(":")
        self.host = host.strip("[]")
        if not self.host or not port.isdigit():
            sys.exit(f"{address}: not an address of the form host:port")
        self.port, self.access = int(port), access
        self.connection = None

    def __str__(self):
        return f"{self.host}:{self.port}"

    def call(self, *args):
        """One command. A connection that was closed meanwhile is made again."""
        for fresh in (False, True):
            try:
                if self.connection is None or fresh:
                    self.connection = self.access.connect(self.host, self.port)
                return self.call_when_loaded(*args)
            except OSError as error:
                if fresh:
                    hint = "does it speak TLS there?" if self.access.tls else "does it want TLS there (--tls)?"
                    sys.exit(f"{self}: {error}" + (f"; {hint}" if isinstance(error, (ConnectionError, TimeoutError, ssl.SSLError)) else ""))
            except RuntimeError as error:
                sys.exit(f"{self} answers {' '.join(map(str, args))} with {error}")

    def call_when_loaded(self, *args: object) -> object:
        """One command. Redis answers hardly any while it loads its primary's data."""
        end = time.monotonic() + LOADING
        while True:
            try:
                return self.connection.call(*args)
            except RuntimeError as error:
                if not str(error).startswith("LOADING") or time.monotonic() > end:
                    raise
            time.sleep(0.1)

    def field(self, section, name):
        """A field of INFO or CLUSTER INFO."""
        lines = self.call(*section).splitlines()
        return next((line.split(":", 1)[1] for line in lines if line.startswith(f"{name}:")), "")

    def ip(self):
        """Its address as a number, which is what other nodes take."""
        self.call("PING")
        return self.connection.socket.getpeername()[0]

    def program(self):
        """Its name and version."""
        for name in ("coreslot", "valkey", "redis"):
            if version := self.field(("INFO", "server"), f"{name}_version"):
                return f"{name} {version}"
        return "a server of an unknown version"

    def format(self):
        """The version of the format in which it sends its data: before the checksum at the end of each dump."""
        try:
            dump = self.access.connect(self.host, self.port).call("FUNCTION", "DUMP")
        except RuntimeError:
            return 0  # Redis before 7.0 has no such command; its format is older than all that are asked for.
        return int.from_bytes(dump.encode(errors="surrogateescape")[-10:-8], "little")

    def reads(self, version):
        """Whether it can read that version: it is given a dump without content."""
        dump = version.to_bytes(2, "little")
        try:
            self.access.connect(self.host, self.port).call("FUNCTION", "RESTORE", dump + crc64(dump))
        except RuntimeError as error:
            return "version" not in str(error)
        return True

    def id(self):
        return self.call("CLUSTER", "MYID")

    def rows(self):
        """CLUSTER NODES: for each node its id, host, port, flags, primary and slots, open ones included."""
        for line in self.call("CLUSTER", "NODES").splitlines():
            words = line.split()
            host, _, port = words[1].split("@")[0].split(",")[0].rpartition(":")
            yield words[0], host or self.host, port, words[2].split(","), words[3], words[8:]

    def owners(self):
        """Which node owns which slots, as this one sees it."""
        return {row[0]: tuple(row[5]) for row in self.rows() if row[5]}

    def has_replaced(self, old, new):
        """Whether it sees slots of node `new` and none of `old`."""
        return new in (owners := self.owners()) and old not in owners

    def primary(self):
        """The id of the node that this one replicates; none: it is a primary."""
        return next(row[4] for row in self.rows() if "myself" in row[3]).strip("-")

    def progress(self):
        """How much of its primary's data has come, while it comes."""
        total, read = (self.field(("INFO", "replication"), f"master_sync_{name}_bytes") for name in ("total", "read"))
        of = f" of {int(total) // 2**20}" if total.strip("-").isdigit() and int(total) > 0 else ""
        return f"{self} has {int(read) // 2**20}{of} MiB" if read.isdigit() and read != "0" else None

    def has_data(self):
        """Whether it has its primary's data, if it has a primary."""
        return not self.primary() or self.field(("INFO", "replication"), "master_link_status") == "up"


def crc64(data):
    """The checksum at the end of a dump."""
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return crc.to_bytes(8, "little")
