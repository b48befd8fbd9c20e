// Stands in for the shop's own systems.

import { Client, ProblemError } from "taskquorum";

const client = new Client();

export function track(_customer: string, order: number): string {
  return `Order ${order} was shipped on Monday and damaged at the depot.`; // Read only this customer's orders here.
}

/**
 * Refunds an order at most once, because a customer can regenerate a reply or ask again in a new turn.
 *
 * With a real payment provider, pass the order number as the idempotency key. This example instead records each refund in the
 * cluster's key-value store.
 */
export async function refund(customer: string, order: number): Promise<string> {
  const putIfAbsent = { key: `refunds/${customer}/${order}`, value: true, if_revision: 0 };
  try {
    // biome-ignore lint/suspicious/noThenProperty: A transaction's operations have this name in the HTTP API.
    await client.request("POST", "/txn", { body: { then: [{ put: putIfAbsent }] } });
  } catch (error) {
    const isRepeated = error instanceof ProblemError && error.status === 412;
    if (isRepeated) return `Order ${order} had already been refunded.`;
    throw error;
  }
  return `Order ${order} was refunded.`;
}

/** Returns the result of the order's refund, or false if there is none. It is called if a refund's outcome is unknown. */
export async function findRefund(customer: string, order: number): Promise<string | false> {
  try {
    await client.request("GET", `/state/${encodeURIComponent(`refunds/${customer}/${order}`)}`);
  } catch (error) {
    if (error instanceof ProblemError && error.status === 404) return false;
    throw error;
  }
  return `Order ${order} was refunded.`;
}
