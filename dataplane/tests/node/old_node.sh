#!/bin/sh
# The stand-in as version 26.
NODE_PROTOCOL=26 exec "$(dirname "$(readlink -f "$0")")/node.py" "$@"
