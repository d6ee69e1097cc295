"""Defines the view `p2p_sheet`, which formats messages for spreadsheets, with the names of their senders.

The view is part of a released migration, so changing it requires a new step in the schema.
"""

from functools import partial

_VIEW = """
{create} VIEW p2p_sheet AS
SELECT {time} AS time, {name} AS name, {topic} AS topic, {message} AS message, bundle, place
FROM p2p_messages LEFT JOIN p2p_peers ON peer = origin
"""


def _as_text(text: str) -> str:
    """Return SQL that prefixes an apostrophe to text that a spreadsheet would evaluate as a formula."""
    return f"CASE WHEN substr({text}, 1, 1) IN ('=', '+', '-', '@', '\t', '\r') THEN '''' || {text} ELSE {text} END"


def _view(
    time: str, kind: str, string: str, text: str, other: str, create: str = "CREATE", shows_binary: bool = False
) -> str:
    """Return the statement that creates the view, from the SQL expressions of one dialect.

    Args:
        time: the time of a message as text.
        kind: the JSON type of its value; `string` is the dialect's name for the string type.
        text: the content of a string value.
        other: any other value as text.
        create: the words with which the statement begins.
        shows_binary: whether bytes are shown by their length, which needs the column `is_binary`.
    """
    message = f"CASE {kind} WHEN '{string}' THEN {_as_text(text)} ELSE {other} END"
    if shows_binary:
        size = f"length(rtrim({text}, '=')) * 3 / 4"
        message = f"CASE WHEN is_binary THEN '<binary, ' || ({size}) || ' bytes>' ELSE {message} END"
    return _VIEW.format(
        create=create,
        time=time,
        name=_as_text("coalesce(nick, substr(origin, 1, 8))"),
        topic=_as_text("topic"),
        message=message,
    )


_sqlite_view = partial(
    _view,
    time="strftime('%Y-%m-%d %H:%M:%f', time, 'unixepoch')",
    kind="json_type(value)",
    string="text",
    text="json_extract(value, '$')",
    other="value",
)
_postgresql_view = partial(
    _view,
    # A sender can claim any time, and a time outside PostgreSQL's range would fail the whole query.
    time=(
        "CASE WHEN time BETWEEN 0 AND 253402300799 "
        "THEN to_char(to_timestamp(time) AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.MS') END"
    ),
    kind="jsonb_typeof(value)",
    string="string",
    text="(value #>> '{}')",
    other="value::text",
)
SQLITE_SHEET, POSTGRESQL_SHEET = _sqlite_view(), _postgresql_view()
SQLITE_BINARY_SHEET = _sqlite_view(shows_binary=True)
# Replacing the view keeps its privileges, and the views that users have built on it.
POSTGRESQL_BINARY_SHEET = _postgresql_view(create="CREATE OR REPLACE", shows_binary=True)
