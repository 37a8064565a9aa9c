"""Kill, freeze and restart three copies of examples/carts.rs while callers write to every shard.

The callers know one address and follow 421. Exit code 0: they saw no error during planned changes or the manager's
death, every shard was served again within its bound, no acknowledged write is missing, and PostgreSQL shows one writer
per epoch, in order. The logs are kept if something failed.
"""

import sys

from testbed.clusters.services import ServiceCluster
from testbed.script import arguments, perform
from testbed.workloads.carts import CartStory

if __name__ == "__main__":
    parser = arguments(__doc__)
    parser.add_argument("--shards", type=int, default=12, help="how many shards, each with one caller")
    parser.add_argument("--service", help="another build of the example")
    parser.add_argument("--short", action="store_true", help="restart one service instead of all three")
    sys.exit(perform(CartStory, ServiceCluster, parser.parse_args()))
