"""Several tabs of one console, which share the browser's connections and the token."""

from harness import SECRET_KEY, Blank, Console, button, expect_toast, field, row, watches
from playwright.sync_api import expect
from servers import HOST, PORTS, mock, wait_for

TABS = 10
STREAMS_MAX = 2
# Requests the token as a new tab does, and collects all messages.
LISTEN = """() => {
    window.heard = [];
    window.channel = new BroadcastChannel("token");
    channel.onmessage = ({data}) => heard.push(data);
    channel.postMessage("request");
}"""


def test_ten_visible_tabs_stay_live_and_another_loads(page, console, bucket, http):
    wait_for("the end of earlier watches", lambda: watches(http) == 0)
    bucket.set("a", "old")
    tabs = [page, *(page.context.new_page() for _ in range(TABS - 1))]
    for tab in tabs:
        console.open(tab, bucket.route("data", "a"))
        expect(tab.get_by_text("Live", exact=True)).to_be_visible()

    another = page.context.new_page()
    console.open(another, bucket.route("data", "a"))
    field(another, "Value").fill("new")
    button(another, "Save").click()
    expect_toast(another, "Saved")
    for tab in tabs:
        expect(field(tab, "Value")).to_have_value("new")
    wait_for("two watches", lambda: watches(http) == STREAMS_MAX)

    # A tab takes over the stream of one that was closed.
    for tab in tabs:
        tab.close()
    wait_for("one watch", lambda: watches(http) == 1)
    bucket.set("b", "")
    expect(row(another, "b")).to_be_visible()


def test_a_link_opens_in_a_new_tab_and_the_token_stays_in_the_tabs(page, console, bucket):
    page.goto(console.url)
    page.goto(f"{console.origin}/#{bucket.route()}")
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="Scripts").click(modifiers=["ControlOrMeta"])
    tab = opened.value
    expect(tab.get_by_text("No scripts yet")).to_be_visible()
    assert tab.url == f"{console.origin}/#{bucket.route('scripts')}"
    assert console.token not in str(page.context.storage_state(indexed_db=True))

    # Another port of the same host, such as another user's server, is another origin.
    with mock(Blank) as address:
        other = page.context.new_page()
        other.goto(f"http://{address}/")
        other.evaluate(LISTEN)
        tab.evaluate(LISTEN)
        wait_for("an offer", lambda: console.token in tab.evaluate("JSON.stringify(heard)"))
        assert other.evaluate("heard") == []

    page.close()
    tab.close()
    later = page.context.new_page()
    later.goto(console.origin)
    expect(later.get_by_text("This tab has no valid token")).to_be_visible()


def test_a_new_tab_ignores_the_token_of_an_earlier_run(page, stack, node, bucket):
    options = (node.url, "--key", SECRET_KEY, "--listen", f"{HOST}:{next(PORTS)}")
    earlier = Console(stack, *options)
    earlier.open(page, bucket.route())
    expect(page.get_by_text("No keys yet")).to_be_visible()
    earlier.stop()
    console = Console(stack, *options)

    tab = page.context.new_page()
    with tab.expect_response(lambda response: response.request.headers.get("x-kvdb-console") == earlier.token):
        tab.goto(f"{console.origin}/#{bucket.route()}")
    expect(tab.get_by_text("This tab has no valid token")).to_be_visible()
    assert tab.evaluate("sessionStorage.length") == 0

    current = page.context.new_page()
    console.open(current, bucket.route())
    expect(current.get_by_text("No keys yet")).to_be_visible()
    button(tab, "Try again").click()
    expect(tab.get_by_text("No keys yet")).to_be_visible()
