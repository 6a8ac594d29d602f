"""The steering rules of a trial, with a replacement for sluice and ethtool: no NIC here has rules."""

import os
import sys
import types
import unittest

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from lab import layout

RULE = "ethtool -N eth1 flow-type udp4 dst-ip 239.192.0.1 dst-port 10378 action 0\n"


def host(script, code=0):
    """A runner whose `sluice steer` prints this script, and the list of the other commands that it gets."""
    ran = []

    def run(command):
        if command[1] == "steer":
            return types.SimpleNamespace(
                returncode=code, stdout=script, stderr="a reason\n" if code else ""
            )
        ran.append(" ".join(command))
        added = (
            f"Added rule with ID {1000 + len(ran)}\n" if "flow-type" in command else ""
        )
        return types.SimpleNamespace(returncode=0, stdout=added, stderr="")

    return layout.Steering(run), ran


class Rules(unittest.TestCase):
    """A trial leaves the NIC's rules as they were."""

    def test_the_added_rules_are_removed(self):
        steering, ran = host(
            f"# eth1: 2 groups\nethtool -K eth1 ntuple on\n{RULE}{RULE}",
            layout.INCOMPLETE,
        )
        steering.add("sluice", "run.toml")
        steering.remove()
        self.assertEqual(
            ran[3:], ["ethtool -N eth1 delete 1003", "ethtool -N eth1 delete 1002"]
        )
        self.assertEqual(steering.obstacles, "a reason")

    def test_an_earlier_rule_is_not_deleted(self):
        steering, ran = host(f"ethtool -N eth1 delete 7\n{RULE}")
        self.assertRaisesRegex(
            RuntimeError, "delete 7", steering.add, "sluice", "run.toml"
        )
        self.assertEqual(ran, [])


if __name__ == "__main__":
    unittest.main()
