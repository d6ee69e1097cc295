/** The tab bar. The address names the selected tab, so that it survives a reload and the Back button. */

const nameOf = tab => tab.textContent.toLowerCase();

export class Tabs {
  /** `onOpen` is called when a panel has become visible, or its tab was clicked again. */
  constructor(bar, onOpen) {
    Object.assign(this, { tabs: [...bar.children], onOpen });
    for (const tab of this.tabs) {
      tab.addEventListener("click", () => this.open(tab));
      tab.addEventListener("keydown", event => this.#onKey(tab, event));
    }
    addEventListener("popstate", () => this.show());
    // Some tabs appear only once the status has arrived, and may disappear again.
    new MutationObserver(() => this.show()).observe(bar, { subtree: true, attributeFilter: ["hidden"] });
  }

  /** Select a tab. `method` is that of `history` which records it. */
  open(tab, method = "pushState") {
    const query = new URLSearchParams(location.search);
    if (tab === this.tabs[0]) query.delete("tab");
    else query.set("tab", nameOf(tab));
    const search = query.size ? `?${query}` : "";
    if (search !== location.search) history[method](null, "", location.pathname + search + location.hash);
    if (tab.ariaSelected === "true") this.onOpen();
    else this.show();
  }

  /** Show the tab that the address names, or the first one while that is hidden. */
  show() {
    const name = new URLSearchParams(location.search).get("tab");
    const wanted = this.tabs.find(tab => !tab.hidden && nameOf(tab) === name) ?? this.tabs[0];
    const selected = this.tabs.find(tab => tab.ariaSelected === "true");
    if (wanted === selected) return;
    const hasLostFocus = selected.hidden && [selected, document.body].includes(document.activeElement);
    for (const tab of this.tabs) {
      tab.ariaSelected = tab === wanted;
      tab.tabIndex = tab === wanted ? 0 : -1;
      document.getElementById(tab.getAttribute("aria-controls")).hidden = tab !== wanted;
    }
    if (hasLostFocus) wanted.focus({ preventScroll: true });
    this.onOpen();
  }

  #onKey(tab, { key, altKey, metaKey }) {
    if ((key !== "ArrowLeft" && key !== "ArrowRight") || altKey || metaKey) return;
    const visible = this.tabs.filter(each => !each.hidden);
    const next = visible[(visible.indexOf(tab) + (key === "ArrowLeft" ? visible.length - 1 : 1)) % visible.length];
    this.open(next, "replaceState");
    next.focus();
  }
}
