"""Counts the entries of all tables that a node can reach, so that a test can see which state outlasts its work."""

from collections import Counter, deque
from functools import partial
from inspect import getclosurevars, isfunction
from types import MethodType

from twisted_p2p.core.timers import TimerHeap
from twisted_p2p.sim.clocks import SimDelayedCall

TABLES = dict, list, set, deque


def is_ours(value):
    module = type(value).__module__
    return module.startswith("twisted_p2p.") and not module.startswith(("twisted_p2p.sim", "twisted_p2p.testing"))


def attributes_of(value):
    slots = [name for kind in type(value).__mro__ for name in vars(kind).get("__slots__", ()) if name[:2] != "__"]
    return [*getattr(value, "__dict__", {}).items(), *((name, getattr(value, name, None)) for name in slots)]


def _timer_name(call):
    while isinstance(call, partial):
        call = call.func
    return getattr(call, "__qualname__", type(call).__name__) + "()"


def _reactor_timers(world, nodes):
    """Yield the names of the nodes' pending calls. A `ProcessClock` wraps each in a closure."""
    clocks = [node.shell.clock for node in nodes]
    for *_, call in world._heap:
        if isinstance(call, SimDelayedCall) and call.active():
            wrapped = getclosurevars(call.function).nonlocals.get("function") if isfunction(call.function) else None
            cells = getclosurevars(wrapped).nonlocals if isfunction(wrapped) else {}
            if cells.get("self") in clocks:
                yield _timer_name(cells["function"])


def census(world, nodes):
    """Count table entries by "Class.attribute", and pending timers by "Class.method()".

    The entries of nested tables count too. A `Counter` is taken for statistics, and does not count.
    """
    sizes, seen = Counter(_reactor_timers(world, nodes)), set()
    queue = deque(("", each) for node in nodes for each in (node, node.shell.core))
    while queue:
        name, value = queue.popleft()
        if id(value) in seen or isinstance(value, Counter):
            continue
        seen.add(id(value))
        if isinstance(value, TimerHeap):
            sizes.update(_timer_name(timer.call) for *_, timer in value._heap if timer.call is not None)
        elif isinstance(value, (*TABLES, tuple)):
            sizes[name] += len(value) * isinstance(value, TABLES)
            queue += [(name, each) for each in ([*value, *value.values()] if isinstance(value, dict) else value)]
        elif isinstance(value, MethodType):
            queue.append((name, value.__self__))
        elif is_ours(value):
            queue += [(f"{type(value).__name__}.{key}", each) for key, each in attributes_of(value)]
    return +sizes
