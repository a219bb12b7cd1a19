#!/usr/bin/env bash
# Starts server3 of a local three-member cluster. Two members form a quorum.
# Data is stored in /tmp/colonies/test/etcd/server3.etcd.
# Set COLONIES to the command to run if 'quorate' is not on the PATH.
set -euo pipefail
cd "$(dirname "$0")"
source ./env
exec ${COLONIES:-quorate colonies} server start --port 50082 --relayport 25102 --etcdname server3 --etcdhost localhost \
  --etcdclientport 23102 --etcdpeerport 24102 --initial-cluster "$CLUSTER" --etcddatadir /tmp/colonies/test/etcd --insecure
