import meridian

with meridian.Client(["127.0.0.1:9001"]) as client:
    users = client.create_table("app.users", if_not_exists=True)
    users.put("ann", "hello")
    print(users.get("ann").value)
