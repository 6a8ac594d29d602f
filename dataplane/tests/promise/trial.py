"""One trial: starts, feeds and stops the server, and keeps the account of its ledgers."""

from dataclasses import replace
from random import Random

from host import Host, held, in_gaps
from network import Network, span
from rule import Account
from sandbox import ProgramError, wait
from server import Keys, Server, install_node

SOURCES = "pipe", "captive", "follow"
EXIT_HOST = 4


def choose_keys(random: Random) -> Keys:
    """Choose a configuration. A segment has at most a sixteenth of `retention`."""
    return Keys(
        source=random.choice(SOURCES),
        retention=random.choice([100, 400, 100_000, 100_000]),
        backlog_bytes=random.choice(["1MiB", "1GiB"]),
        segment_bytes=random.choice(["1MiB", "1GiB"]),
        chunk_size=random.choice(["32KiB", "256KiB"]),
        compress=random.choice(["auto", "always", "never"]),
        sync=random.choice(["seal", "every-ledger", "1s"]),
    )


class Trial:
    """Between two events the server runs, and has written all its ledgers."""

    def __init__(self, host: Host, random: Random) -> None:
        self.host = host
        self.account = Account(host, Network(random))
        self.keys = choose_keys(random)
        install_node(host)
        self.close(random.randint(60, 120))
        self.start()
        self.settle()

    @property
    def network(self) -> Network:
        """The network of the source."""
        return self.account.network

    @property
    def may_overrun(self) -> bool:
        """Whether a burst may leave a gap: a live node never waits, also not for a small backlog."""
        return self.network.is_live and self.keys.backlog_bytes == "1MiB"

    def start(self, keys: Keys | None = None) -> None:
        """Start the server. Other `keys` count only for this start."""
        self._allow_retention()
        self.server = Server(self.host, self.network, keys or replace(self.keys))
        self.may_drop = self.may_overrun

    def _allow_retention(self) -> None:
        deletable = self.account.deletable
        deletable["retention"] = max(deletable["retention"], self.network.tip - self.keys.retention)

    def close(self, count: int, size: int = 2000, *, excused: bool = False) -> range:
        """Let the network close ledgers that the source will give."""
        ledgers = self.network.close(count, size)
        self.account.owed.update(ledgers)
        if excused:
            self.account.excused.update(ledgers)
            self.may_drop = True
        self._allow_retention()
        return ledgers

    def _await(self, key: str, wanted: int) -> None:
        """Wait for a value of the status, as long as it changes."""
        value = self.server.status()[key]

        def changes() -> bool:
            nonlocal value
            before, value = value, self.server.status()[key]
            return bool(value != before)

        while value != wanted:
            wait(f"{key} is {wanted}", changes)

    def send(self, per_second: int = 0) -> None:
        """Give the server all closed ledgers, and wait until it has taken them."""
        self.server.send(per_second)
        self._await("latest", self.network.tip)

    def settle(self) -> None:
        """Give the server one more ledger, so that lost ones are a gap. Wait until all are written."""
        self.close(1)
        self.send()
        self._await("memory_bytes", 0)
        self._written = self.network.tip

    def check(self) -> None:
        """Check the rule."""
        self.settle()
        # A relay would hide them: it fetches them again.
        if (dropped := self.server.status()["unwritten_dropped"]) and not self.may_drop:
            raise ProgramError(f"{dropped} ledgers were dropped, although the disk works")

        # The status is some ms late, and a relay may fill a gap.
        breaches: list[ProgramError] = []

        def holds() -> bool:
            status = self.server.status()
            try:
                self.account.check_server(status)
            except ProgramError as breach:
                breaches.append(breach)
                return False
            return True

        try:
            wait("the rule holds", holds, 0.05)
        except ProgramError as error:
            raise ProgramError("; ".join(map(str, (*breaches[-1:], error)))) from None

    def stop(self) -> None:
        """Stop the server. Its exit code must show whether it has lost ledgers."""
        status = self.server.status()
        self.server.process.terminate()
        code = self.server.await_end()
        report = self.account.check_directory()
        stored = held(report)
        if stored and status["latest"] not in stored | in_gaps(report):
            raise ProgramError("the last ledgers are lost, but `ledger gaps` does not name them")
        has_lost = status["unwritten_dropped"] or status["latest"] not in stored
        if has_lost and code == 0:
            raise ProgramError("the server has dropped ledgers, and ends with 0")
        if code not in ([0, EXIT_HOST] if self.may_drop else [0]):
            raise self.server.ended()

    def kill(self) -> None:
        """End the server with SIGKILL. Durable ledgers must stay."""
        status = self.server.status()
        self.server.process.kill()
        self.server.await_end()
        self.account.excused |= span(max(status["durable"], self._written) + 1, self.network.tip)
        # The kill can take the last lines of the log.
        oldest = self.host.gaps(self.account.data_dir)["first"]
        self.account.owed -= span(0, min(oldest - 1, max(self.account.deletable.values())))
        self.account.check_directory()

    def restart(self, keys: Keys | None = None) -> None:
        """Stop the server, and start it again."""
        self.stop()
        self.start(keys)
