#!/usr/bin/env bash
# Starts server1 of a local three-member cluster. Two members form a quorum.
# Data is stored in /tmp/colonies/test/etcd/server1.etcd.
# Set COLONIES to the command to run if 'quorate' is not on the PATH.
set -euo pipefail
cd "$(dirname "$0")"
source ./env
exec ${COLONIES:-quorate colonies} server start --port 50080 --relayport 25100 --etcdname server1 --etcdhost localhost \
  --etcdclientport 23100 --etcdpeerport 24100 --initial-cluster "$CLUSTER" --etcddatadir /tmp/colonies/test/etcd --insecure
