"""Runs one step of the workload derived from TPC-C. `make bench` calls this."""

import argparse
import sys
import time
from dataclasses import replace
from pathlib import Path

from tpcc.consistency import check_consistency
from tpcc.systems import Kvdb, Postgres, drive
from tpcc.workload import FULL, SMALL, write_population

parser = argparse.ArgumentParser(prog="python3 -m tpcc", description=__doc__)
parser.add_argument("step", choices=["write", "load", "drive", "check"])
parser.add_argument("--small", action="store_true", help="tables of a tenth of the size; pass it to every step")
parser.add_argument("--warehouses", type=int, default=2, help="two or more; pass it to every step")
parser.add_argument("--folder", type=Path, help="the files of the population, for `write` and `load`")
parser.add_argument("--url", help="http://LEADER:PORT, or postgresql://USER@HOST:PORT/DATABASE")
parser.add_argument("--program", help="the path of kvdb or psql")
parser.add_argument("--clients", type=int, default=64)
parser.add_argument("--seconds", type=float, default=10)
parser.add_argument("--seed", type=int, default=time.time_ns(), help="repeats the calls of another run")
options = parser.parse_args()
size = replace(SMALL if options.small else FULL, warehouses=options.warehouses)
if size.warehouses <= 1:
    parser.error("some calls need a second warehouse: --warehouses must be two or more")
if options.step in {"write", "load"} and not options.folder:
    parser.error(f"{options.step} needs --folder")
if options.step == "write":
    write_population(options.folder, size)
    sys.exit()

url = options.url or parser.error(f"{options.step} needs --url")
system = Kvdb(url, options.program or "kvdb") if url.startswith("http") else Postgres(url, options.program or "psql")
if options.step == "load":
    sys.stdout.write(f'{{"seconds": {system.load(options.folder):.2f}}}\n')
elif options.step == "drive":
    done, seconds = drive(system, size, options.clients, options.seconds, options.seed)
    sys.stdout.write(f'{{"calls": {done}, "per_second": {done / seconds:.1f}}}\n')
else:
    check_consistency(system.rows, size)
