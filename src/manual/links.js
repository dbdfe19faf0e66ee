// The manual links to Markdown files, so that it can be read in the repository. This script points those
// links at rustdoc's pages. Links to other files become text, and images become their descriptions.

// The block keeps these names apart from those of rustdoc's scripts.
{
  const root = location.href.replace(/(.*\/spinney\/manual\/).*/, "$1");
  const page = new URL(document.currentScript?.dataset.page ?? "", "file:///docs/");
  const content = document.currentScript?.parentElement;

  for (const link of content?.querySelectorAll("a") ?? []) {
    const href = link.getAttribute("href") ?? "#";
    if (/^(#|https?:)/.test(href)) continue;

    const { pathname, hash } = new URL(href, page);
    const module = moduleOf(pathname);
    if (module === null) link.replaceWith(...link.childNodes);
    else link.href = `${root}${module}index.html${hash}`;
  }

  for (const image of content?.querySelectorAll("img") ?? []) image.replaceWith(image.alt);

  /**
   * Returns the directory of the module that shows the file at `path`, or `null` if no module does.
   * @param {string} path
   * @returns {string | null}
   */
  function moduleOf(path) {
    if (path === "/docs/README.md") return "";
    const match = /^\/docs\/(.+)\.md$/.exec(path) ?? /^\/(CHANGELOG|SECURITY)\.md$/.exec(path);
    return match && `${match[1].toLowerCase().replaceAll("-", "_")}/`;
  }
}
