// Lets several copies of the SDK in one process work together, as they must when a library or a bundle brings its own.

/** Returns the process's only value with this name, and creates it on first use. */
export function shared<T>(name: string, create: () => T): T {
  const values = globalThis as Record<symbol, unknown>;
  const key = Symbol.for(`taskquorum.${name}`);
  values[key] ??= create();
  return values[key] as T;
}

/** Makes `instanceof` true for the objects of this class from any copy. Subclasses keep the usual behaviour. */
export function recognizeCopies(type: { prototype: object }, name: string): void {
  const mark = Symbol.for(`taskquorum.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value);
      return typeof value === "object" && value !== null && mark in value;
    },
  });
}
