"""The frame that turns a link into a dedicated link for file pieces."""

from __future__ import annotations

from msgspec import Struct


class Pieces(Struct, frozen=True, tag_field="title", tag="#PIECES"):
    """Dedicates the link to pieces. If `give` is true, the dialler uploads; otherwise it downloads."""

    give: bool = False
