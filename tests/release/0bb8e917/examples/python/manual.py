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
            print(event.key, event.deleted, [value.data for value in event.values])
