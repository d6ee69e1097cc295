"""The frame that turns a link into a dedicated link for file pieces."""

from msgspec import UNSET, Struct, UnsetType


class Pieces(Struct, frozen=True, tag_field="title", tag="#PIECES"):
    """Dedicates the link to pieces. If `give` is true, the dialler uploads; otherwise it downloads.

    With `trunk`, the link becomes a trunk for groups instead.
    """

    give: bool = False
    trunk: bool | UnsetType = UNSET
