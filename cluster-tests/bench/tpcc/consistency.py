"""Checks the twelve consistency conditions of TPC-C (clause 3.3.2), and the stock, while no calls run."""

import sys
from collections import Counter
from collections.abc import Callable, Iterable

from tpcc.workload import DISTRICTS, Row, Size

Tables = Callable[[str], Iterable[Row]]
# Most conditions say that two sums are equal. A ledger has their difference, by the condition's name and the row's IDs.
Ledger = Counter[tuple[str | int, ...]]


def enter_orders(ledger: Ledger, rows: Tables, size: Size) -> None:
    next_ids = {(row["d_w_id"], row["d_id"]): row["d_next_o_id"] for row in rows("district")}
    ledger["number of districts",] = len(next_ids) - size.warehouses * DISTRICTS
    for (w, d), next_id in next_ids.items():
        ledger.update(("2: orders are numbered up to d_next_o_id", w, d, o) for o in range(1, next_id))
        # As written, this condition holds only until the first delivery, so the customers' deliveries are added.
        ledger["11: delivered orders", w, d] += size.delivered
    waiting = {(row["no_w_id"], row["no_d_id"], row["no_o_id"]) for row in rows("new_order")}
    for w, d, o in waiting:
        ledger["3: new orders have no gaps", w, d] += (w, d, o + 1) not in waiting and o + 1 != next_ids.get((w, d))
        ledger["5: new orders have no carrier", w, d, o] += 1
    orders = {}
    for row in rows("orders"):
        w, d, o, is_open = row["o_w_id"], row["o_d_id"], row["o_id"], row["o_carrier_id"] is None
        orders[w, d, o] = (row["o_c_id"], is_open)
        ledger["2: orders are numbered up to d_next_o_id", w, d, o] -= 1
        ledger["4 and 6: o_ol_cnt", w, d, o] += row["o_ol_cnt"]
        ledger["5: new orders have no carrier", w, d, o] -= is_open
        ledger["11: delivered orders", w, d] -= not is_open
    for row in rows("order_line"):
        w, d, o = row["ol_w_id"], row["ol_d_id"], row["ol_o_id"]
        c, is_open = orders.get((w, d, o), (0, True))
        ledger["4 and 6: o_ol_cnt", w, d, o] -= 1
        ledger["7: ol_delivery_d", w, d] += is_open != (row["ol_delivery_d"] is None)
        if not is_open:
            ledger["10: c_balance", w, d, c] -= row["ol_amount"]
            ledger["12: c_ytd_payment", w, d, c] -= row["ol_amount"]
        if o > size.customers:
            ledger["s_ytd", row["ol_supply_w_id"], row["ol_i_id"]] -= row["ol_quantity"]
    for row in rows("stock"):
        ledger["s_ytd", row["s_w_id"], row["s_i_id"]] += row["s_ytd"]


def enter_payments(ledger: Ledger, rows: Tables) -> None:
    for row in rows("warehouse"):
        ledger["1: w_ytd and the districts", row["w_id"]] += row["w_ytd"]
        ledger["8: w_ytd and the history", row["w_id"]] += row["w_ytd"]
    for row in rows("district"):
        ledger["1: w_ytd and the districts", row["d_w_id"]] -= row["d_ytd"]
        ledger["9: d_ytd", row["d_w_id"], row["d_id"]] += row["d_ytd"]
    for row in rows("history"):
        ledger["8: w_ytd and the history", row["h_w_id"]] -= row["h_amount"]
        ledger["9: d_ytd", row["h_w_id"], row["h_d_id"]] -= row["h_amount"]
        ledger["10: c_balance", row["h_c_w_id"], row["h_c_d_id"], row["h_c_id"]] += row["h_amount"]
    for row in rows("customer"):
        w, d, c = row["c_w_id"], row["c_d_id"], row["c_id"]
        ledger["10: c_balance", w, d, c] += row["c_balance"]
        ledger["11: delivered orders", w, d] += row["c_delivery_cnt"]
        ledger["12: c_ytd_payment", w, d, c] += row["c_balance"] + row["c_ytd_payment"]


def check_consistency(rows: Tables, size: Size) -> None:
    """Exits with an example of each condition that does not hold."""
    ledger: Ledger = Counter()
    enter_orders(ledger, rows, size)
    enter_payments(ledger, rows)
    broken = {key[0]: f"condition `{key[0]}` is off by {gap} at {key[1:]}" for key, gap in ledger.items() if gap}
    if broken:
        sys.exit("\n".join(broken.values()))
