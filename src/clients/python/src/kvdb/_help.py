"""Makes `help` and `inspect` describe a published method instead of the flow behind it."""

import inspect
from collections.abc import AsyncGenerator, Generator
from types import GenericAlias, NoneType
from typing import Any, get_args, get_origin

from . import _api, _coordination, _indexes, _tokens
from ._effects import Emit

FLOW_MODULES = [module.__name__ for module in (_api, _coordination, _indexes, _tokens)]


def describe_methods(owner: type, *, is_async: bool) -> None:
    for name, member in vars(owner).items():
        if getattr(member, "__module__", None) not in FLOW_MODULES:
            continue
        flow = inspect.signature(member)
        scope, *parameters = flow.parameters.values()
        result = result_of(flow.return_annotation, is_async)
        member.__name__, member.__qualname__ = name, f"{owner.__name__}.{name}"
        member.__module__ = owner.__module__
        member.__annotations__ = {**{one.name: one.annotation for one in parameters}, "return": result}
        receiver = inspect.Parameter("self", scope.kind)
        member.__signature__ = inspect.Signature([receiver, *parameters], return_annotation=result)


def result_of(flow: Any, is_async: bool) -> object:
    """Returns the type that a caller gets from a `Flow[T]` or a `Stream[T]`."""
    steps, _, result = get_args(flow)
    for step in get_args(steps):
        if get_origin(step) is Emit:
            (item,) = get_args(step)
            if is_async:
                return GenericAlias(AsyncGenerator, (item, None))
            return GenericAlias(Generator, (item, None, None))
    return None if result is NoneType else result
