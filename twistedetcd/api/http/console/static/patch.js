// Updates the page in place, so that a refresh keeps the focus, the selection and scroll positions.
//
// An element is reused only for the same thing: the same `identity` property, link target or button text.
// Its onclick is replaced by the new element's, so a handler must not refer to the elements rendered with it.
// While a selection holds any change back, all handlers stay, so that none acts on data that the user has not seen.

function isSelected(node) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.getRangeAt(0).intersectsNode(node);
}

function childrenByIdentity(parent) {
  const seen = new Map();
  return new Map(Array.from(parent.childNodes, (node) => {
    const identity = node.identity ?? node.href ?? (node.nodeName === "BUTTON" ? node.textContent : "");
    const kind = `${node.nodeName} ${node.classList} ${identity}`;
    seen.set(kind, (seen.get(kind) ?? 0) + 1);
    return [`${seen.get(kind)} ${kind}`, node];
  }));
}

function patchNode(node, model, pass) {
  if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== model.data && !pass.isHeld(node)) node.data = model.data;
    return node.data === model.data;
  }
  for (const name of new Set([...node.getAttributeNames(), ...model.getAttributeNames()])) {
    if (name === "open" && node.nodeName === "DETAILS") continue; // the user has opened it
    const value = model.getAttribute(name);
    if (value === null) node.removeAttribute(name);
    else if (name === "style") node.style.cssText = value; // the Content-Security-Policy forbids setting the attribute
    else if (value !== node.getAttribute(name)) node.setAttribute(name, value);
  }
  pass.handlers.set(node, model.onclick);
  return patchContent(node, model, pass);
}

function patchContent(parent, model, pass) {
  const olds = childrenByIdentity(parent), news = childrenByIdentity(model);
  const obsolete = [...olds].filter(([identity]) => !news.has(identity)).map(([, node]) => node);
  if (obsolete.some(pass.isHeld)) return false;
  for (const node of obsolete) node.remove();
  let isComplete = true, next = parent.firstChild;
  for (const [identity, fresh] of news) {
    const old = olds.get(identity);
    if (old && !patchNode(old, fresh, pass)) isComplete = false;
    // Moving a node would drop its focus and selection, so the others move around it.
    if (old && (old === next || old.contains(document.activeElement) || isSelected(old))) next = old.nextSibling;
    else parent.insertBefore(old ?? fresh, next);
  }
  return isComplete;
}

/**
 * Give `parent` the content of `model`, and return whether that is complete.
 *
 * With `keepsSelected`, selected text stays as it is.  The caller must then say so, and repeat the patch later.
 */
export function patchChildren(parent, model, keepsSelected = false) {
  const handlers = new Map(), isComplete = patchContent(parent, model, { handlers, isHeld: (node) => keepsSelected && isSelected(node) });
  if (isComplete) for (const [node, onclick] of handlers) node.onclick = onclick;
  return isComplete;
}
