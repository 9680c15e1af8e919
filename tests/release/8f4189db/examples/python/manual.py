import meridian

client = meridian.Client(["127.0.0.1:9001"], datacenter="eu")
lists = client.create_table("app.lists", if_not_exists=True)
lists.put("bob", "milk")
lists.update("bob", lambda siblings: b",".join([*siblings, b"tea"]))
print(lists.get("bob").value)  # b'milk,tea'

try:
    lists.put("bob", "honey")
except meridian.MeridianError as error:
    if error.effect is meridian.Effect.UNKNOWN:
        ...  # The write may have been applied. Read the key before you repeat it.

with lists.watch(prefix="b", initial=True) as watch:
    for event in watch:
        if isinstance(event, meridian.Change):
            state = event.typed.elements if event.typed else [value.data for value in event.values]
            print(event.key, event.deleted, state)

import asyncio
import meridian

async def main() -> None:
    async with meridian.aio.Client("127.0.0.1:9001") as client:
        stats = await client.create_table("app.stats", policy="typed", if_not_exists=True)
        await asyncio.gather(stats.counter("visits").increment(), stats.list("jobs").push("resize"))
        async for row in stats.scan():
            print(row.key)

asyncio.run(main())

from datetime import UTC, datetime

room = client.create_table("app.chat", policy="lww", sort_key=True).partition("lobby")
room.put((datetime.now(UTC), "ann"), "hello")
for item in room.range(reverse=True, limit=20):
    millis, author = meridian.sort_keys.decode(item.sort_key)
    print(meridian.sort_keys.to_time(millis), author, item.value)  # type: ignore[arg-type, unused-ignore]  # also in the release

users = client.create_table("app.users", policy="lww")
users.put("ann", '{"email": "ann@example.com"}')
by_email = users.index("by-email")
by_email.create("email")
by_email.wait()
print([row.key for row in by_email.query(eq="ann@example.com")])  # [b'ann']

stock = client.create_table("app.stock", policy="typed").bounded_counter("tea")
stock.increment(10)
if not (sale := stock.decrement(11)):
    print(sale.refusal)  # Refusal.SOLD_OUT
