#!/usr/bin/env bash
# Starts node n4 with an empty volume. With KEEP=1, the node restarts with its existing data.
# Set BALSA to the path of the binary if it is neither ./balsa nor on the PATH as quorate.
set -euo pipefail
export HTTP_SERVER_PORT=${HTTP_SERVER_PORT:-8003}
export RAFT_SERVER_PORT=${RAFT_SERVER_PORT:-9003}
export RAFT_NODE_ID="n4"
export RAFT_VOLUME_DIR=${RAFT_VOLUME_DIR:-/tmp/node4}
echo "Starting node4"
if [ -z "${KEEP:-}" ]; then
  echo "Cleaning the raft volumes."
  rm -rf "$RAFT_VOLUME_DIR"
fi
mkdir -p "$RAFT_VOLUME_DIR"
if [ -n "${BALSA:-}" ]; then exec "$BALSA" balsa; fi
if [ -x ./balsa ]; then exec ./balsa; fi
exec quorate balsa
