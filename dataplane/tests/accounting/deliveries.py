"""Three days of one protocol in a vendor's folder: whole, without a channel, on TAI, and with only first copies."""

import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from random import Random

from answer import Breach
from capture import section
from exchange import SIDES, group
from feeds import FEEDS
from host import Host
from judgement import repair
from sandbox import Sandbox
from schedules import MONDAY, TUESDAY, WEDNESDAY, Schedule
from traffic import DELAY_NS, Packet, Sender
from trial import FAILURES, Faults
from venues import SECOND
from week import CHANNEL_NS, HOUR, MINUTE, SIDE_NS
from wire import write_pcap

CHANNELS = range(3)
# A file has 24 packets of each channel, as ten minutes of a quiet channel of CME.
FILE_NS = 6 * HOUR
STEP_NS = 15 * MINUTE
TAI_NS = 37 * SECOND
ANY_VERDICT = (0, 1, 3)
# The protocols whose packet header has a send time with a date.
WITH_SEND_TIME = {
    "b3-umdf",
    "cme-mdp3",
    "coinbase-derivatives",
    "cta",
    "eobi",
    "hkex-omd",
    "ice-impact",
    "iex-tp",
    "moex-simba",
    "nyse-pillar",
    "opra",
    "optiq",
    "t7-fast",
}
# A message's text, as a query prints it.
LABEL = re.compile(b"<message ".hex() + r"((?:3\d){6})")

# A packet, and the side that brings it.
Copy = tuple[Packet, str]


def _send(feed: Schedule) -> list[Packet]:
    """Give three days. The channels are at similar numbers, but no two of them send in the same nanosecond."""
    labels = count()
    senders = [Sender(feed, channel, STEP_NS + channel * SECOND, labels) for channel in CHANNELS]
    for sender in senders:
        for day in MONDAY, TUESDAY, WEDNESDAY:
            sender.send_day(day, 0)
    return sorted((packet for sender in senders for packet in sender.packets), key=lambda packet: packet.minute_ns)


class Vendor:
    """Writes the folders of a feed, and asks the program about them."""

    def __init__(self, sandbox: Sandbox, feed: Schedule) -> None:
        self.sandbox = sandbox
        self.feed = feed
        self.sent = _send(feed)
        self.copies = [(packet, side) for packet in self.sent for side in SIDES]
        self.protocol = "--protocol", feed.venue.name

    def deliver(self, folder: str, copies: Iterable[Copy], *, by_group: bool = True, late_ns: int = 0) -> list[str]:
        """Write short files into a subfolder for each UTC date. Give their paths in the order of time."""
        files = defaultdict(list)
        for packet, side in copies:
            ns = packet.minute_ns + DELAY_NS + packet.channel * CHANNEL_NS + SIDES.index(side) * SIDE_NS
            period = time.strftime("%Y%m%d/%H%M", time.gmtime(ns // FILE_NS * FILE_NS // SECOND))
            own = f"-{packet.channel}{side}" if by_group else ""
            files[f"{folder}/{period}{own}.pcap"].append((ns + late_ns, packet.frame(side)))

        for name, frames in files.items():
            (self.sandbox.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.sandbox.folder / name).write_bytes(write_pcap(frames))
        return list(files)

    def check(self, *subject: str, quiet: Iterable[str] = ()) -> tuple[int, str]:
        """Check Tuesday against a configuration that lists all channels. Give the exit code and all output."""
        sides = (section("[[feed.side]]", groups=[group(channel, side) for channel in CHANNELS]) for side in SIDES)
        hours = section("[feed.hours]", zone=self.feed.zone, open=[f"Mon-Fri {self.feed.open}-{self.feed.close}"])
        (self.sandbox.folder / "site.toml").write_text(section("[[feed]]", quiet=list(quiet)) + hours + "".join(sides))

        day = "--day", self.feed.date(TUESDAY), "--hours", "site.toml"
        done = self.sandbox.run(*subject, *day, codes=ANY_VERDICT)
        return done.returncode, (done.stdout + done.stderr).decode()

    def check_messages(self, *source: str) -> Iterator[Breach]:
        """Demand each message once."""
        rows = self.sandbox.run("store", "query", *source).stdout.decode()
        found = Counter(int(bytes.fromhex(digits)) for digits in LABEL.findall(rows))
        sent = Counter(label for packet in self.sent for label in packet.labels)
        if found != sent:
            yield "a query lacks or repeats messages", f"{(sent - found).total()} and {(found - sent).total()}"


def _whole(vendor: Vendor) -> Iterator[Breach]:
    vendor.deliver("whole", vendor.copies)
    code, text = vendor.check("./whole", *vendor.protocol)
    if code != 0 or ", 3 channels," not in text or ", 2 sides," not in text or "warning" in text:
        yield "a whole delivery does not pass", text
    yield from vendor.check_messages("whole", *vendor.protocol)


def _absent(vendor: Vendor) -> Iterator[Breach]:
    vendor.deliver("absent", (copy for copy in vendor.copies if copy[0].channel != 1))
    code, text = vendor.check("./absent", *vendor.protocol)
    if code == 0 or f"--without {group(1, 'A')}" not in text:
        yield "an absent channel is not named as a fault", text

    code, text = vendor.check("./absent", *vendor.protocol, quiet=[group(1, "B")])
    if code != 0:
        yield "a quiet group is demanded", text


def _on_tai(vendor: Vendor) -> Iterator[Breach]:
    vendor.deliver("tai", vendor.copies, late_ns=TAI_NS)
    _, text = vendor.check("./tai", *vendor.protocol)
    has_warning = re.search(r"warning: .* 37\.0\d\d s later .* TAI", text) is not None
    if has_warning != (vendor.feed.venue.name in WITH_SEND_TIME):
        yield "the warning about the clock is wrong or absent", text


def _first_copies(vendor: Vendor) -> Iterator[Breach]:
    random = Random(vendor.feed.name)
    winners = [(packet, SIDES[random.random() < 0.1]) for packet in vendor.sent]
    for file in vendor.deliver("first", winners, by_group=False):
        vendor.sandbox.run("feed", "arbitrate", file, *vendor.protocol, "--fingerprints", 4096, "--out", "own")

    for subject in ("./first", *vendor.protocol), ("./own",):
        code, text = vendor.check(*subject)
        if code != 0 or "3 channels" not in text:
            yield "files of first copies split a channel", text

    repair(vendor.sandbox, "own", "first")
    yield from vendor.check_messages("own")


def play_deliveries(keep: Path | None, protocol: str) -> Faults:
    """Give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        vendor = Vendor(Host(f"deliveries-{protocol}", cleanup, keep), FEEDS[protocol])
        for part in _whole, _absent, _on_tai, _first_copies:
            name = part.__name__.lstrip("_")
            try:
                for what, example in part(vendor):
                    faults.setdefault(what, {}).setdefault(name, example)
            except FAILURES as error:
                faults.setdefault("the program fails", {})[name] = str(error)
    return faults
