#!/usr/bin/env bash
# Starts server2 of a local three-member cluster. Two members form a quorum.
# Data is stored in /tmp/colonies/test/etcd/server2.etcd.
# Set COLONIES to the command to run if 'quorate' is not on the PATH.
set -euo pipefail
cd "$(dirname "$0")"
source ./env
exec ${COLONIES:-quorate colonies} server start --port 50081 --relayport 25101 --etcdname server2 --etcdhost localhost \
  --etcdclientport 23101 --etcdpeerport 24101 --initial-cluster "$CLUSTER" --etcddatadir /tmp/colonies/test/etcd --insecure
