"""Writes docs/console.png, and every screen to .kvdb/screenshots/. Needs KVDB_BIN."""

import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "proxies"))

from demo import ROOT, screens, seed
from harness import ADMIN_KEY, DESKTOP, PHONE, SECRET_KEY, Console, checked_page, chromium, start_cluster
from servers import child, kvdb

LOOKS = {"light": ("light", DESKTOP), "dark": ("dark", DESKTOP), "phone": ("light", PHONE)}
MANUAL_BYTES_MAX = 150_000
# For the charts to fill.
LOAD_SECONDS = 12


def capture(page, folder, name):
    for look, (scheme, viewport) in LOOKS.items():
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size(viewport)
        page.screenshot(path=folder / f"{name}-{look}.png")
    page.set_viewport_size(DESKTOP)


def main():
    folder = ROOT / ".kvdb/screenshots"
    with ExitStack() as stack:
        node = start_cluster(stack, Path(stack.enter_context(tempfile.TemporaryDirectory()))).leader
        shop = seed(node, stack.enter_context(node.client()))
        console = Console(stack, node.url, "--key", SECRET_KEY, "--admin-key", ADMIN_KEY)
        page = stack.enter_context(checked_page(stack.enter_context(chromium())))
        for name in screens(page, console, shop):
            if name == "cluster":
                bench = (kvdb(), "bench", "--url", node.url, "--rate", 400, "--duration", 2 * LOAD_SECONDS)
                stack.enter_context(child(*bench, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
                page.wait_for_timeout(LOAD_SECONDS * 1000)
            capture(page, folder, name)
    picture = (folder / "dry-run-light.png").read_bytes()
    assert len(picture) < MANUAL_BYTES_MAX, f"the manual's picture has {len(picture)} bytes"
    (ROOT / "docs/console.png").write_bytes(picture)
    print(f"wrote docs/console.png and {folder}")


if __name__ == "__main__":
    main()
