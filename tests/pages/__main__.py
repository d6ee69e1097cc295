"""Regenerates the reference pages, and wraps long lines in all pages."""

from tests.pages.made import PAGES, ROOT, is_up_to_date, unwrapped, write
from tests.pages.wrapping import wrapped

if __name__ == "__main__":
    for name in PAGES:
        if not is_up_to_date(name):
            write(name)
            print(f"docs/{name} was regenerated.")
    for page in unwrapped():
        page.write_text(wrapped(page.read_text(encoding="utf-8")), encoding="utf-8")
        print(f"{page.relative_to(ROOT)} was wrapped.")
