"""A program that uses every recipe once. `test_client_wheel.py` runs it, and compares what it prints."""

import asyncio
import os

from etcd_client import Client, Conflict, TimedOut, aio, ops

WAIT_S = float(os.environ["WAIT_S"])
endpoints = os.environ["ETCDCTL_ENDPOINTS"]
client = Client(endpoints, timeout_s=WAIT_S)

with client.lock("nightly-job", ttl_s=15, timeout_s=WAIT_S) as lock:
    for part in ("users", "orders"):
        if lock.lost.is_set():
            break
        client.txn([lock.fence], [ops.put(f"/reports/{part}", "done")])  # only while the lock is held

with client.semaphore("backups", 2), client.semaphore("backups", 2):
    try:
        with client.semaphore("backups", 2, timeout_s=0):
            print("a third backup runs")
    except TimedOut as error:
        print(error)  # prints: lock backups: not free within 0 s

election = client.election("scheduler")
with election.campaign("host1", ttl_s=15) as leadership:  # waits until this program leads
    leadership.proclaim("host1:8080")  # another value, without an election; LeaseLost if it no longer leads
    print(election.leader().value)  # prints: b'host1:8080'

with election.observe() as leaders:  # the leader's key now and after each change
    print(next(leaders))  # prints: None

barrier = client.barrier("migration")
with client.lease(ttl_s=15) as lease:
    barrier.hold(lease=lease)  # False if it is held already; with a lease it opens if this program dies
    barrier.release()
barrier.wait(timeout_s=WAIT_S)  # in other programs: returns when it is open

with client.double_barrier("step", count=1, timeout_s=WAIT_S):
    print("all have come")  # prints: all have come

queue = client.queue("mails")
queue.put("to alice")
queue.put("to bob")
print(queue.get(timeout_s=WAIT_S), queue.size())  # prints: b'to alice' 1


def transfer(transaction):
    alice = int(transaction.get("/accounts/alice") or 100)
    bob = int(transaction.get("/accounts/bob") or 0)
    transaction.put("/accounts/alice", str(alice - 10))
    transaction.put("/accounts/bob", str(bob + 10))
    return alice - 10


print(client.transact(transfer))  # prints: 90

try:
    with client.transaction() as transaction:
        transfer(transaction)
        client.put("/accounts/bob", "500")  # as another program might
except Conflict:
    print("nothing was written")  # prints: nothing was written


async def count(transaction):
    transaction.put("/visits", str(int(await transaction.get("/visits") or 0) + 1))


async def main():
    async with aio.Client(endpoints, timeout_s=WAIT_S) as client:
        await asyncio.gather(*(client.transact(count) for _ in range(3)))
        async with client.lock("nightly-job"), await client.lease(ttl_s=15) as lease:
            written = await client.put("/app/owner", "host1", lease=lease)
        async with client.watch("/app/owner", start_revision=written.revision + 1) as watch:
            batch = await anext(watch)
        async with aio.LiveConfig(client, "/") as config:
            print(batch.events[0].kind, config["visits"])  # prints: DELETE 3


asyncio.run(main())
client.close()
