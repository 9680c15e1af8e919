"""A small shop with a site in two datacenters. `run` fills carts, and `verify` checks them."""

import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import Request, urlopen

CUSTOMERS = ["ann", "bob", "cem", "dee", "eva", "fay"]
GOODS = {
    "us": ["tea", "jam", "oats", "rice", "figs", "salt"],
    "eu": ["ham", "eggs", "milk", "kale", "soap", "rye"],
}


def url(site: str, customer: str) -> str:
    node = os.environ[f"CHAOS_REST_{site.upper()}"].split(",")[0]
    return f"http://{node}/v1/kv/shop/carts/{customer}"


def read(site: str, customer: str) -> tuple[dict[str, int], str]:
    """Returns a cart and the causal context of the read."""
    try:
        with urlopen(url(site, customer), timeout=10) as reply:
            return json.load(reply), reply.headers["Meridian-Context"]
    except HTTPError as error:
        if error.code != 404:
            raise
        return {}, ""


def add(site: str, customer: str, item: str) -> None:
    while True:
        cart, context = read(site, customer)
        cart[item] = 1
        headers = {"Meridian-Context": context} if context else {}
        request = Request(url(site, customer), json.dumps(cart).encode(), headers, method="PUT")
        try:
            urlopen(request, timeout=10).close()
        except HTTPError as error:
            # A table without siblings refuses the put if the cart has changed since the read.
            if error.code != 412:
                raise
        else:
            return


def serve(site: str) -> None:
    """Adds each of the site's goods to each cart, spread over most of the run."""
    orders = [(customer, item) for item in GOODS[site] for customer in CUSTOMERS]
    for customer, item in orders if site == "us" else sorted(orders):
        add(site, customer, item)
        time.sleep(0.7 * int(os.environ["CHAOS_SECONDS"]) / len(orders))
    print(f"{site}: {len(orders)} updates were acknowledged")


def verify() -> int:
    added = {item for goods in GOODS.values() for item in goods}
    lost = 0
    for customer in CUSTOMERS:
        missing = added - read("us", customer)[0].keys()
        if missing:
            print(f"the cart of {customer} lacks {', '.join(sorted(missing))}")
        lost += len(missing)
    print(f"{lost} of {len(added) * len(CUSTOMERS)} updates were lost")
    return 1 if lost else 0


if __name__ == "__main__":
    if sys.argv[1:] == ["verify"]:
        sys.exit(verify())
    if sys.argv[1:] != ["run"]:
        sys.exit("usage: shop.py run | verify")
    with ThreadPoolExecutor() as sites:
        list(sites.map(serve, GOODS))
