// The page's address holds the view, the filter and the selection, so that links and the browser's history work.

export const view = () => location.pathname.slice(1) || 'overview';

/** @type {(name: string) => string | undefined} */
export const parameter = (name) => new URLSearchParams(location.search).get(name) ?? undefined;

/**
 * Returns the address of this view with some parameters changed. Empty ones are removed.
 * @type {(parameters: Record<string, string | undefined>) => string}
 */
export function changed(parameters) {
  const all = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(parameters)) {
    if (value) all.set(name, value);
    else all.delete(name);
  }
  return `${location.pathname}${all.size ? `?${all}` : ''}`;
}
