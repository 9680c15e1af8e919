// The wire of browsers and of custom `fetch` functions.

import type { Exchange, Message } from "./exchange.js";

export async function sendByFetch(send: typeof fetch, { method, target, headers, body }: Message, exchange: Exchange): Promise<void> {
  const controller = new AbortController();
  const { signal } = controller;
  let resume: (() => void) | undefined;
  let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
  exchange.source = {
    resume: () => resume?.(),
    cancel(cause) {
      controller.abort(cause);
      // Cancelling a broken stream only repeats its error.
      reader?.cancel().catch(() => undefined);
      resume?.();
    },
  };
  try {
    const response = await send(exchange.peer.url + target, { method, headers: new Headers(headers), body, signal, cache: "no-store", redirect: "manual" });
    if (signal.aborted) return await response.body?.cancel();
    reader = response.body?.getReader();
    // A browser hides a redirect behind the status 0.
    exchange.began(response.status || 302, response.headers);
    while (reader) {
      const { done, value } = await reader.read();
      if (signal.aborted) return;
      if (done) break;
      if (!exchange.received(value)) await new Promise<void>((resolve) => (resume = resolve));
    }
    exchange.completed();
  } catch (cause) {
    exchange.fail(cause);
  }
}
