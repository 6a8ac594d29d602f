"""What the scripts of this folder share.

Needs only Python's standard library, the sluice binary, iproute2, ethtool. Never does: change a NIC's settings.
"""
