"""A FastAPI service with both Python clients. usage: uvicorn service:app, with URL, BUCKET, KEY and CA set"""

import asyncio
import os
import ssl

import kvdb
from fastapi import FastAPI

OPTIONS = {"key": os.environ["KEY"], "tls": ssl.create_default_context(cafile=os.environ["CA"])}
client = kvdb.AsyncClient(os.environ["URL"], **OPTIONS)
bucket = client.bucket(os.environ["BUCKET"])
blocking_bucket = kvdb.Client(os.environ["URL"], **OPTIONS).bucket(bucket.name)
app = FastAPI()


@app.post("/hits/{count}")
async def hits(count: int) -> list[int]:
    return await asyncio.gather(*(bucket.incr("n") for _ in range(count)))


@app.post("/locked")
async def locked() -> int:
    async with bucket.lock("l"):
        return await bucket.incr("n")


@app.post("/blocking")
def blocking() -> int:
    return blocking_bucket.incr("n")


@app.post("/waits")
async def waits() -> list[str | None]:
    first = await anext(events := bucket.watch())
    await events.aclose()
    taking = asyncio.create_task(bucket.queue("q").take())
    await asyncio.wait([taking], timeout=0.1)
    taking.cancel()
    await asyncio.wait([taking])
    return [first.type, None if taking.cancelled() else repr(taking.exception())]


@app.post("/close")
async def close() -> int:
    await client.aclose()
    return await bucket.incr("n")
