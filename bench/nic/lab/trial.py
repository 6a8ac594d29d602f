"""One trial: start the capture, send, stop, export the sealed segments, compare the data, compare the counters."""

import concurrent.futures
import json
import os
import shutil
import signal
import subprocess
import time

from . import frames, generator, host, layout
from .box import STEAL_PERCENT_MAX, with_parent

PATIENCE_SECONDS = 60
# Reasons of a loss that no lower rate avoids.
SPOILT = ("cut", "too_long", "vlan_removed")
STORED_ROW = "stored by the counters = found in the export"


class Capture:
    """A running `sluice run`."""

    def __init__(self, box, text, folder, name="run"):
        self.box, self.folder = box, folder
        self.report_path = os.path.join(folder, f"{name}-report.json")
        self.log_path = os.path.join(folder, f"{name}.log")
        config = os.path.join(folder, f"{name}.toml")
        with open(config, "w", encoding="utf-8") as file:
            file.write(text)
        self.command = [box.asked.sluice, "run", config, "--report", self.report_path]
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=with_parent,
                env={**os.environ, "SLUICE_LOG": "info"},
            )
        self._await("running; stop with")

    def _await(self, words):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while words not in host.text_of(self.log_path):
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise RuntimeError(f"sluice run does not start: {host.text_of(self.log_path)[-2000:]}")
            time.sleep(0.02)

    def signal(self, number):
        """Sends a signal to the process."""
        self.process.send_signal(number)

    def cpu_seconds(self):
        """User and system time so far, with the kernel's workers (proc(5): fields 14 and 15)."""
        fields = host.text_of(f"/proc/{self.process.pid}/stat").rsplit(")", 1)[-1].split()
        tick = os.sysconf("SC_CLK_TCK")
        return (int(fields[11]) + int(fields[12])) / tick if len(fields) > 12 else 0.0

    def stop(self):
        """Stops the process. Returns its exit code and its final status."""
        self.signal(signal.SIGTERM)
        try:
            code = self.process.wait(PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()
            code = None
        text = host.text_of(self.report_path)
        return code, json.loads(text) if text else {}

    def kill(self):
        """kill -9."""
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()


def export(sluice, segment, folder, plan, merged):
    """Exports one segment in a separate process and compares its frames. For a pool of processes."""
    out = os.path.join(folder, os.path.basename(segment) + ".pcap")
    # A trial can lose frames. The comparison with the plan finds each one.
    command = [sluice, "store", "export", "--partial", "--format", "pcap", "--out", out, segment]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    found = frames.Found(plan)
    if os.path.exists(out):
        with open(out, "rb") as file:
            found.take(file.read(), merged)
        os.remove(out)
    told = "" if done.returncode == 0 else f"{os.path.basename(segment)}: exit {done.returncode}: {done.stderr.strip()}"
    return found, told


def read_back(box, store, plan, record):
    """Compares all frames in the sealed segments with the plan."""
    segments = [
        os.path.join(folder, name) for folder, _, names in os.walk(store) for name in sorted(names) if name.endswith(".tri")
    ]
    whole, damage = frames.Found(plan), []
    jobs = [(box.asked.sluice, segment, box.memory, plan, record == "merged") for segment in sorted(segments)]
    if len(jobs) <= 1:
        parts = [export(*job) for job in jobs]
    else:
        with concurrent.futures.ProcessPoolExecutor(min(len(jobs), os.cpu_count() or 1)) as pool:
            parts = list(pool.map(export, *zip(*jobs)))
    for part, told in parts:
        whole.merge(part)
        damage += [told] if told else []
    return whole, damage


def verify(box, store):
    """`store verify` of every store: checksums and order. It also reports the records that the store could not write."""
    out = {}
    for name in sorted(os.listdir(store)):
        done = subprocess.run(
            [box.asked.sluice, "store", "verify", "--json", os.path.join(store, name)],
            capture_output=True, text=True, check=False,
        )
        report = json.loads(done.stdout or "{}")
        damage = report.get("damage", [])
        unwritten = [one for one in damage if one["what"].startswith("lost on this host")]
        out[name] = {
            "exit": done.returncode, "told": (done.stdout or done.stderr).strip()[:2000], "unwritten": total(unwritten, "records"),
            "intact": done.returncode == (3 if unwritten else 0) and damage == unwritten and not report.get("missing"),
        }
    return out


def total(items, name):
    """A sum over a list of objects."""
    return sum(int(item.get(name) or 0) for item in items)


def conservation(sent, links, report, found, record, wire=True, store=True):
    """The message balance from the generator to the exported store. Each row has a difference (residue), which must be 0.

    `wire`: one process received all sent frames. `store`: one process wrote all exported frames.
    """
    capture = report.get("capture", {})
    programs = [program["frames"] for program in capture.get("xdp", [])]
    seen = sum(sum(program.values()) for program in programs)
    received_by_nic = links["rx"]
    rows = []

    def row(name, left, right):
        rows.append({"name": name, "left": left, "right": right, "residue": left - sum(right.values())})

    if wire:
        row("tx = nic_rx + nic_drop", sent, {"nic_rx": received_by_nic, "nic_drop": links["dropped"]})
        row("nic_rx = seen by the XDP program", received_by_nic, {"xdp": seen})
    for identity in capture.get("conservation", []):
        right = {str(name): value for name, value in identity["right"]}
        row(f"{identity['of']}: {identity['name']}", identity["left"][1], right)
    if store and record == "merged":
        row(STORED_ROW, total(report.get("stores", []), "stored"), {"found": found.records})
    return rows


def explained(report, links):
    """Lost frames by counter (each frame has one message)."""
    capture, stores = report.get("capture", {}), report.get("stores", [])
    queues, feeds = capture.get("queues", []), capture.get("feeds", [])
    return {
        "nic_drop": links["dropped"], "rx_dropped": total(queues, "rx_dropped"), "rx_ring_full": total(queues, "rx_ring_full"),
        "link_full": total(queues, "link_full"), "store_lost": total(stores, "lost"),
        "not_handed": total(feeds, "lost_link_full") + total(feeds, "lost_copy_pool"),
    }


def links_between(box, before, after):
    """The interfaces' counters of a trial: received and dropped frames."""
    rx = host.difference(before["rx"], after["rx"])
    tx = host.difference(before["tx"], after["tx"])
    dropped = tx.get("tx_dropped", 0) if box.asked.veth else 0
    dropped += sum(rx.get(name, 0) for name in ("rx_missed_errors", "rx_fifo_errors", "rx_over_errors", "rx_crc_errors"))
    return {"rx": rx.get("rx_packets", 0), "dropped": dropped, "rx_all": rx, "tx_all": tx}


def counters(box):
    """The interfaces' counters now."""
    local = not box.asked.generator_host
    return {
        "rx": host.statistics(box.asked.interface), "nic": host.nic_statistics(box.asked.interface),
        "tx": host.statistics(box.asked.generator_interface) if local else {}, "softnet": host.softnet_dropped(),
    }


def record_of(box, plan):
    """What the feed records: raw frames if some are too short for a message."""
    if box.asked.record != "auto":
        return box.asked.record
    return "raw" if plan.is_bare() else "merged"


class Setting:
    """Additions to a trial.

    `during(capture, sending)` runs while frames are sent; its return value goes into the result. A "capture" in it is the process that
    runs from then on; "also_sent" are frames from elsewhere. `expect(out, found, report)` lists the expected conditions.
    """

    def __init__(self, what="", during=None, expect=None, extra_store="", store=None, wire=True, books=True, interfaces=None):
        self.what, self.during, self.expect, self.extra_store = what, during, expect, extra_store
        self.store, self.wire, self.books, self.interfaces = store, wire, books, interfaces


def trial(box, plan, rate, setting=None):
    """Runs one trial and checks its result."""
    setting = setting or Setting()
    record, number = record_of(box, plan), len(box.result["trials"])
    folder = os.path.join(box.scratch, f"trial{number}")
    store = setting.store or os.path.join(folder, "stores")
    for path in (folder, store):
        os.makedirs(path, exist_ok=True)
    box.generator = getattr(box, "generator", None) or generator.make(box)
    box.generator.prepare(plan)
    text = layout.configuration(box, store, plan, record, setting.extra_store, setting.interfaces)
    ran = run_steered(box, plan, rate, setting, (text, folder))
    checked = verify(box, store)
    found, damage = read_back(box, store, plan, record)
    report, links = ran.pop("report"), ran["links"]
    books = conservation(ran["generator"]["sent"], links, report, found, record, setting.wire, setting.books)
    capture = report.get("capture", {})
    out = {
        "what": setting.what, "rate": rate, "frames": plan.frames, "pattern": pattern_of(plan), "record": record, "toml": text,
        "found": found.report(), "lost_ratio": found.missing() / max(1, plan.frames), "books": books, "verify": checked,
        "damage": damage, "lost_where": explained(report, links), "interfaces": capture.get("interfaces"),
        "lost_here": capture.get("lost_here", []), "queues": capture.get("queues"), "feeds": capture.get("feeds"),
        "stores": report.get("stores"), **ran,
    }
    out["expected"] = setting.expect(out, found, report) if setting.expect else []
    if setting.store is None:
        shutil.rmtree(folder, ignore_errors=True)
    return judge(out)


def run_steered(box, plan, rate, setting, where):
    """With --steer, the NIC has the rules of `sluice steer` during the load."""
    steering, config = layout.Steering(), os.path.join(where[1], "steer.toml")
    try:
        if box.asked.steer:
            with open(config, "w", encoding="utf-8") as file:
                file.write(where[0])
            steering.add(box.asked.sluice, config)
        steered = {"rules": len(steering.added), "obstacles": steering.obstacles}
        return {**run_load(box, plan, rate, setting, where), "steering": steered}
    finally:
        steering.remove()


def run_load(box, plan, rate, setting, where):
    """Runs the capture while the generator sends."""
    text, folder = where
    capture, sending, extra = Capture(box, text, folder), None, {}
    try:
        before, ticks = counters(box), host.cpu_ticks()
        sending = box.generator.start(rate)
        if setting.during:
            extra = setting.during(capture, sending) or {}
        capture = extra.pop("capture", capture)
        sent = sending.end(PATIENCE_SECONDS + 3 * (plan.frames / rate if rate else 60))
        time.sleep(box.asked.settle)
        cpu_seconds = capture.cpu_seconds()
        code, report = capture.stop()
    finally:
        if sending:
            sending.kill()
        extra.get("capture", capture).kill()
        capture.kill()
    steal = host.steal_percent(ticks, host.cpu_ticks())
    after = counters(box)
    return {
        "generator": {**sent, "command": sending.command}, "capture_command": capture.command, "exit": code,
        "report": report, "links": links_between(box, before, after), "cpu_seconds": cpu_seconds,
        "nic_counters": host.difference(before["nic"], after["nic"]), "steal_percent": round(steal, 3),
        "softnet_dropped": after["softnet"] - before["softnet"], **extra,
    }


def pattern_of(plan):
    """The plan in short."""
    sizes = "imix" if plan.is_imix else plan.sizes
    return {"sizes": sizes, "flows": plan.flows, "skew": plan.skew, "rounds": plan.rounds}


def judge(out):
    """Sets `valid` (the rate has a meaning) and `sound` (the counters match, no frame was changed), with the reasons."""
    reasons = [out["generator"]["why"]] if not out["generator"]["valid"] else []
    if out["steal_percent"] > STEAL_PERCENT_MAX:
        reasons.append(f"steal {out['steal_percent']:.2f} % is above {STEAL_PERCENT_MAX}")
    out["residue"] = sum(abs(row["residue"]) for row in out["books"])
    wrong = [row for row in out["books"] if row["residue"]]
    unsound = [f"{row['name']}: residue {row['residue']}" for row in wrong]
    unsound += [f"{out['found'][name]} frames {name}" for name in ("wrong", "foreign", "duplicate") if out["found"][name]]
    unsound += [f"store {name}: verify exit {told['exit']}" for name, told in out["verify"].items() if not told["intact"]]
    unsound += out["damage"] + [f"not as expected: {one['what']}" for one in out["expected"] if not one["holds"]]
    unsound += [f"this host lost {loss['line']}" for loss in out.get("lost_here", []) if loss["reason"] in SPOILT]
    if out["exit"] != 0:
        unsound.append(f"sluice run ended with {out['exit']}")
    out.update(valid=not reasons, invalid_because="; ".join(reasons), sound=not unsound, unsound_because="; ".join(unsound))
    reached = out["generator"].get("frames_per_second", 0)
    lost = out["found"]["missing"]
    out["line"] = (
        f"{out['what'] or 'trial'}: {out['rate'] or 'line rate'} asked, {reached:.0f} frames/s sent, {out['frames']} frames, "
        f"{lost} lost ({1e6 * out['lost_ratio']:.1f} ppm)"
        + ("" if out["valid"] else f"; INVALID: {out['invalid_because']}")
        + ("" if out["sound"] else f"; FAILED: {out['unsound_because']}")
    )
    return out


def finish(box):
    """Writes the result. Returns exit code 1 if a trial's counters do not match, or a frame was changed."""
    failed = [trial for trial in box.result["trials"] if trial.get("sound") is False]
    box.result["sound"] = not failed
    box.write()
    for trial_ in failed:
        print(f"FAILED: {trial_['line']}")
    return 1 if failed else 0
