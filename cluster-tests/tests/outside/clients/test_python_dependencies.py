"""The Python package declares what it imports, and none of that needs a compiler."""

import ast
import re
import sys
from importlib.metadata import distribution, distributions


def test_the_wheel_declares_what_it_imports_and_all_of_it_is_pure_python(installation):
    site, imported = installation.directory / "site", set()
    for file in site.glob("kvdb/*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Import):
                imported |= {alias.name.partition(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imported.add(node.module.partition(".")[0])
    (package,) = distributions(path=[str(site)])
    declared = {re.match(r"[\w-]+", requirement)[0] for requirement in package.requires}
    assert declared == imported - sys.stdlib_module_names
    for dependency in map(distribution, declared):
        assert "Tag: py3-none-any" in dependency.read_text("WHEEL"), dependency.name
        assert all("extra ==" in requirement for requirement in dependency.requires or []), dependency.name
