"""Generates calls of Lua functions, and the modules that contain them."""

import re
from pathlib import Path

from nodes import APP_HOST, OWNER, Case, Request
from visits import MULTIPART, multipart

UNUSUAL = [
    *("nil", "true", "false", "0", "-0", "1", "-1", "1.5", "404", "2^53", "1e308", "0/0", "math.huge"),
    *('""', '"a"', '"700"', '" 0x400 "', '"É ß"', r'"\0\255"', r'"a\r\nb"', '"%/../:"', '"hex"', '"sha384"'),
    *("{}", '{"a", "b"}', "{1, nil, 3}", "{1, n = 1}", "{unknown = true}", "{{}}", "function() end"),
    *('string.rep("x", 1025)', "kvdb.json.null", "kvdb.json.empty_array", 'kvdb.json.decode("9007199254740993")'),
]
# The value of a field in a table constructor.
OPTION = re.compile(r'(?<=\w = )("[^"]*"|[\w.]+)(?=[,}])')
READ_ONLY = {"kvdb.live", "kvdb.watch"}
# Their results are derived from the current second.
CLOCKED = {"kvdb.jwt.sign", "kvdb.presign", "os.date"}
CALLS_PER_MODULE = 25


def examples():
    for line in Path(__file__).with_name("examples.txt").read_text().splitlines():
        if not line.startswith("#"):
            names, *arguments = line.split(" | ")
            yield from ((name, arguments) for name in names.split())


def variations(random, arguments, count):
    """Yields the arguments with the last ones missing, and with `count` values for a surplus one and for each part."""
    for value in random.sample(UNUSUAL, count):
        yield [*arguments, value]
    for n, argument in enumerate(arguments):
        yield arguments[:n]
        for start, end in [(0, len(argument)), *(option.span() for option in OPTION.finditer(argument))]:
            for value in random.sample(UNUSUAL, count):
                changed = argument[:start] + value + argument[end:]
                # It could expire before it is compared.
                if not re.search(r"ttl = 1\b", changed):
                    yield [*arguments[:n], changed, *arguments[n + 1 :]]


def source(name, arguments):
    names = ", ".join(f"a{n}" for n in range(len(arguments)))
    values = " ".join(f"local a{n} = {argument}" for n, argument in enumerate(arguments))
    return f"function() {values} return table.pack({name}({names})), {{{names}}} end,\n"


def request(kind, query):
    if kind == "read":
        return Request("GET", f"/call?{query}", [("host", APP_HOST)])
    body = multipart(('name="a"', "3"), ('name="f"; filename="f.txt"', "file"))
    path, header = ("/call", ("host", APP_HOST)) if kind == "write" else ("/app/scripts/call", OWNER)
    return Request("POST", f"{path}?{query}", [header, ("content-type", MULTIPART)], body)


def generate(random, size):
    """Returns the cases, and the sources of their modules by name."""
    cases, modules = [], {}

    def add(name, arguments, kind, example=False):
        module, n = divmod(len(cases), CALLS_PER_MODULE)
        modules.setdefault(f"calls/{module}", []).append(source(name, arguments))
        query = f"module={module}&call={n + 1}&a=1&a=2"
        if name in CLOCKED:
            query += "&clock=1"
        if example and name.startswith(("kvdb.", "index:")):
            query += f"&object={name.removeprefix('kvdb.')}"
        label = f"{name}({', '.join(arguments)}) in a {kind}{', as in examples.txt' if example else ''}"
        cases.append(Case(label, [request(kind, query)], example_of=name if example else None))

    for name, arguments in examples():
        usual, *others = ("read", "write", "script") if name in READ_ONLY else ("write", "read", "script")
        add(name, arguments, usual, example=True)
        own = name.startswith(("kvdb.", "index:"))
        for kind in others if own else []:
            add(name, arguments, kind)
        for varied in variations(random, arguments, min(size * (4 if own else 1), len(UNUSUAL))):
            add(name, varied, usual)
    start = 'local index = kvdb.index and kvdb.index("age")\nreturn {\n'
    return cases, {name: start + "".join(calls) + "}" for name, calls in modules.items()}
