// Calls the web server's routes.

async function checked(response: Response): Promise<Response> {
  if (!response.ok) throw new Error(await response.text());
  return response;
}

export async function get<Body>(path: string, signal?: AbortSignal): Promise<Body> {
  // Without no-store, a browser holds a request back while another tab waits for the same URL.
  const response = await checked(await fetch(path, { signal, cache: "no-store" }));
  return response.json();
}

export async function post(path: string, body: object): Promise<void> {
  await checked(
    await fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) }),
  );
}

export function describe(error: Error): string {
  return error instanceof TypeError ? "The server could not be reached." : error.message;
}
