"""Deploys the example app, and uses its page."""

import json

from servers import APP_HOST, GUIDE, HOST, Cluster, kvdb, output

FOLDER = GUIDE.parents[2] / "deploy/examples/board"


def deploy(stack, directory, proxies_for):
    """Returns a new cluster that serves the board at APP_HOST, and its proxies."""
    cluster = Cluster(stack, directory, "--trusted-proxies", HOST, "--admin-key", "admin")
    cluster.wait_until_ready()
    proxies = proxies_for([node.address for node in cluster.nodes])
    admin = (kvdb(), "--url", cluster.leader.url, "--admin-key", "admin")
    output(*admin, "bucket", "create", "--id", "board", "--secret-key", "s", "--write-key", "w", "--read-key", "r")
    output(*admin, "host", "add", APP_HOST, "board")
    output(kvdb(), "--url", proxies["nginx"].url, "--ca", proxies["nginx"].ca, "--key", "s", "push", "board", FOLDER)
    for node in cluster.nodes:
        with node.client() as http:
            # After this linearizable read, the node knows the host.
            assert http.get("/~board/").status_code == 200
    return cluster, proxies


def register(page, name):
    page.until("!login.hidden")
    page.run(f"login.elements.name.value = {json.dumps(name)}; login.password.value = 'long-enough'")
    page.run("login.querySelector('[value=register]').click()")
    wait_until_live(page)


def wait_until_live(page):
    page.until("document.querySelector('#status').textContent === 'Live'")


def post(page, text):
    page.until("!compose.inert && !board.hidden")
    page.run(f"compose.text.value = {json.dumps(text)}; compose.requestSubmit()")


def notes(page):
    return page.run("[...document.querySelectorAll('#notes p')].map(note => note.textContent)")
