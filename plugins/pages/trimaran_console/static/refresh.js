// Refresh: changes what is on the page to a newer version of it, and keeps the nodes that both have.
//
// So the focus, a selection and a scroll position survive. A node with `data-key` only ever becomes the one with the same
// key: give one to each row that has an action. The children of a node with `data-keep` are left alone.

import { h } from "./dom.js";

/** Like `place.replaceChildren`, for new nodes whose only listener is `onclick`. */
export function refresh(place, ...children) {
  refreshChildren(place, h("div", {}, children));
}

function refreshChildren(old, fresh) {
  const unused = Map.groupBy(old.childNodes, identity);
  const wanted = [...fresh.childNodes].map((node) => {
    const match = unused.get(identity(node))?.shift();
    return match ? refreshNode(match, node) : node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  wanted.forEach((node, at) => {
    if (old.childNodes[at] !== node) old.insertBefore(node, old.childNodes[at] ?? null);
  });
}

function identity(node) {
  return `${node.nodeName} ${node.dataset?.key ?? ""}`;
}

function refreshNode(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return old;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  old.onclick = fresh.onclick;
  if (!old.hasAttribute("data-keep")) refreshChildren(old, fresh);
  return old;
}
