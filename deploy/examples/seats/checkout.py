"""The part of a ticket service that talks to KVdb. See docs/getting-started.md."""

import kvdb


def sell(bucket: kvdb.Bucket, order_id: str, buyer: str, seats: list[int]) -> bool:
    """Sells all the seats, or none if one is taken."""
    try:
        bucket.run("sell", {"buyer": buyer, "seats": seats}, idempotency_key=order_id, check=True)
    except kvdb.KvdbError as error:
        # `http_error` is the script's own response, and it uses 409 only for a seat that is taken.
        # Seats are never freed, so this is final even if a failover has left `error.applied` unknown.
        if error.code == "http_error" and error.status == 409:
            return False
        raise
    return True


def buyers(bucket: kvdb.Bucket) -> dict[int, str]:
    """Returns the buyer of each sold seat. With `consistency`, any node can run the script."""
    sales = bucket.run("sold", consistency="linearizable", check=True).json()
    return {sale["seat"]: sale["buyer"] for sale in sales}
