// Requests to the daemon through `weft ui`. While the page is hidden, none is sent.

const KEY = /^[0-9a-f]{40}$/;
/** Pause after an error. */
const AGAIN_MS = 2000;

let key = takeKey();

/** Removes the key from the address bar, so that it appears in no bookmark, screenshot or history. */
function takeKey() {
  const given = location.hash.slice(1);
  if (KEY.test(given)) {
    sessionStorage.setItem('key', given);
    history.replaceState(null, '', location.pathname + location.search);
  }
  return sessionStorage.getItem('key');
}

/**
 * Repeats `step` for as long as the page is open, one at a time. It gets a signal that aborts its requests, and returns the pause
 * after it. Returns a function that begins the next step at once, because the page needs other data.
 * @type {(step: (signal: AbortSignal) => Promise<number>, failed: (reason: string) => void) => () => void}
 */
export function repeat(step, failed) {
  let current = new AbortController();
  let wake = () => {};
  const hurry = () => {
    current.abort();
    wake();
  };
  /** @type {(ms: number) => Promise<void>} */
  const pause = (ms) => new Promise((resolve) => {
    wake = resolve;
    if (ms !== Infinity) setTimeout(resolve, ms);
  });

  addEventListener('hashchange', () => {
    key = takeKey();
    hurry();
  });
  document.addEventListener('visibilitychange', hurry);
  (async () => {
    for (;;) {
      while (document.hidden) await pause(Infinity);
      current = new AbortController();
      const rest = await step(current.signal).catch((/** @type {Error} */ error) => {
        if (!current.signal.aborted) failed(error.message);
        return AGAIN_MS;
      });
      if (!current.signal.aborted) await pause(rest);
    }
  })();
  return hurry;
}

/** @type {<P extends keyof api.Calls>(path: P, request: api.Calls[P]['request'], signal?: AbortSignal) => Promise<api.Calls[P]['reply']>} */
export async function ask(path, request, signal) {
  if (!key) throw new Error('The key is missing. Open the complete address that weft ui printed, including the part after #.');
  const answer = await fetch(path, {
    method: 'POST',
    headers: { authorization: `Bearer ${key}`, 'content-type': 'application/json' },
    body: JSON.stringify(request),
    signal,
  }).catch(() => {
    throw new Error('No connection to weft ui. Start it again, and open the address that it prints.');
  });
  const body = await answer.json();
  if (!answer.ok) throw new Error(body.error);
  return body;
}
