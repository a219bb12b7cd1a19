"""Compares a Quorate server with a Colonies server, call by call.

Both servers must allow executors to register again, and must not unregister stale ones. `psql` must be in
PATH or named by PSQL, and the PG... variables must lead it to the database of Colonies.
"""

import argparse
import random
import sys
import time

import scripted
from client import Key, Server
from colony import Colony
from compare import Mismatch, ServerPair
from random_objects import RandomBlueprintCalls


def run_in_colony(pair, server_key, label, kind, seed, run):
    """Runs a sequence in a new colony, and returns whether the servers agreed."""
    colony = None
    try:
        colony = kind(pair, server_key, f"c{time.time_ns()}", random.Random(seed))
        run(colony)
        return True
    except Mismatch as mismatch:
        print(f"DIFFERENT in {label}:\n{mismatch}\nThe last calls:", *pair.recent, sep="\n    ", flush=True)
        return False
    finally:
        if colony:
            pair.send("removecolony", server_key, {"colonyname": colony.name})


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("colonies", help="HOST:PORT of the Colonies server")
    parser.add_argument("quorate", help="HOST:PORT of the Quorate server")
    parser.add_argument("key", help="the private key that owns both servers")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first random sequence")
    parser.add_argument("--sequences", type=int, default=12)
    parser.add_argument("--steps", type=int, default=300, help="the length of each random sequence")
    parser.add_argument("--only-random", action="store_true")
    options = parser.parse_args()
    pair, key = ServerPair(Server(options.colonies), Server(options.quorate)), Key(int(options.key, 16))
    results = [
        run_in_colony(pair, key, f"--only-random --sequences 1 --seed {seed}", RandomBlueprintCalls, seed,
                      lambda colony: colony.run(options.steps))
        for seed in range(options.seed, options.seed + options.sequences)
    ]
    for script in [] if options.only_random else scripted.ALL:
        results.append(run_in_colony(pair, key, script.__name__, Colony, script.__name__, script))
    for reason, count in pair.tolerated.most_common():
        print(f"intended, {count} times: {reason}")
    never_succeeded = sorted(pair.calls.keys() - pair.successes.keys())
    print(f"{sum(pair.calls.values())} calls of {len(pair.calls)} kinds; never successful: {never_succeeded or 'none'}")
    print(f"{results.count(False)} of {len(results)} sequences differ")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
