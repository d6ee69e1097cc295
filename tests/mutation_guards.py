"""Finds the refusals, resets, waits and limits in a syntax tree of parso, for `tests.mutation --guards`.

A guard is recognised by its form and its names: a `raise`, an early return, a call such as `reset` or `wait`, or a
constant such as `MAX_SIZE`.
"""

import re

ACTION = re.compile(
    r"raise\b|await [\w.]+$|(await )?([\w.]*\.)?\w*"
    r"(refuse|reject|deny|check|require|fail|errback|reset|abort|hang_up|expire|evict|wait|drain|pause|limit|Timeout)\w*\("
)
"""The start of a statement that refuses, resets or waits."""
EXIT = re.compile(r"(return|continue|break)( None| False)?$|return (fail\(|_?[A-Z_]{4,}$)")
"""A statement that leaves without doing the work."""
LIMIT = re.compile(r"(^|_)(MAX|LIMIT|TIMEOUT|WINDOW|max|limit|deadline|capacity)(_|$)")
PREDICATE = re.compile(r"_?(is|may|can|has|allows|admits|accepts)(_|$)")


def text_of(node) -> str:
    return node.get_code(include_prefix=False)


def has_limit(node) -> bool:
    if node.type == "name":
        return bool(LIMIT.search(node.value))
    return any(map(has_limit, getattr(node, "children", ())))


def is_condition(node) -> bool:
    """Return whether `node` is the condition of an `if` or `while` that tests a limit, or leads to a guard."""
    if node.parent is None or node.parent.type not in ("if_stmt", "while_stmt"):
        return False
    if node.get_previous_sibling() not in ("if", "elif", "while") or node == "True":
        return False
    block = node.get_next_sibling().get_next_sibling()
    statements = [text_of(each.children[0]) for each in block.children if each.type == "simple_stmt"]
    return has_limit(node) or any(ACTION.match(each) or EXIT.match(each) for each in statements)


def is_in_condition(node) -> bool:
    """Return whether `node` is part of such a condition, or of the value of a function or variable like `is_full`."""
    while node.parent is not None and node.parent.type != "suite":
        if is_condition(node):
            return True
        if node.type == "return_stmt":
            return bool(PREDICATE.match(node.search_ancestor("funcdef").name.value))
        if node.type == "expr_stmt":
            return bool(PREDICATE.match(text_of(node)))
        node = node.parent
    return False


def is_only_effect(statement) -> bool:
    """Return whether deleting a statement would equal disabling the `if` around it."""
    block = statement.parent.parent
    return block.parent.type == "if_stmt" and len(block.parent.children) == 4 and len(block.children) == 2


def is_in_header(node) -> bool:
    """Return whether `node` is part of a signature, a message or a guard's condition."""
    while node.parent.type not in ("suite", "file_input"):
        if is_condition(node) or node.type in ("parameters", "fstring", "raise_stmt", "import_from"):
            return True
        node = node.parent
    return False


def disable(node) -> str | None:
    """Return the code that disables `node`, or None if that is not a guard in a function."""
    if node.search_ancestor("funcdef") is None:
        return None
    prefix = node.get_first_leaf().prefix
    if is_condition(node):
        return f"{prefix}({text_of(node)}) and False"  # The condition may assign a name.
    if node.parent.type == "simple_stmt" and ACTION.match(text_of(node)) and not is_only_effect(node):
        return prefix + "pass"
    if node.type == "name" and node.value.isupper() and has_limit(node) and not is_in_header(node):
        return f"{prefix}{node.value}.__mul__(100_000)"  # unlike an operator, this binds as tightly as the name
    return None
