// A middleware that makes each request of an embedding model a step with its cost.

import { type EmbeddingModelMiddleware, wrapEmbeddingModel } from "ai";
import type { Context } from "../agent/context.ts";
import { fingerprint } from "../replay/call.ts";
import { Meter, type Price, type RequestOptions, tokensIn } from "./costs.ts";
import { checkModel, runRequest } from "./requests.ts";

export interface EmbeddingOptions extends Omit<RequestOptions, "price"> {
  /** The price of a million tokens. Without a price, only tokens are charged. */
  price?: Pick<Price, "input">;
}

/** Wraps an embedding model so that each of its requests is a durable step. Call it inside the task function. */
export function durableEmbeddingModel(
  ctx: Context,
  model: Parameters<typeof wrapEmbeddingModel>[0]["model"],
  { price, ...others }: EmbeddingOptions = {},
): ReturnType<typeof wrapEmbeddingModel> {
  checkModel("durableEmbeddingModel", model);
  const options = { ...others, price: price && { input: price.input, output: 0 } };
  const middleware: EmbeddingModelMiddleware = {
    async wrapEmbed({ model, params }) {
      const meter = new Meter(ctx, model, options);
      const estimate = meter.estimate(() => ({ input: tokensIn(JSON.stringify(params.values)), output: 0 }));
      // Unlike texts, the vectors of different models must never be mixed, so the model is a part of the key.
      const key = fingerprint([model.modelId, params.values, params.providerOptions], "an embedding").slice(0, 12);
      const request = { name: "embedding", meter, estimate, modelId: model.modelId, signal: params.abortSignal };
      return runRequest(ctx, request, options, { key, match: null }, async (abortSignal) => {
        const { response, ...embedded } = await model.doEmbed({ ...params, abortSignal });
        const input = embedded.usage?.tokens;
        return [embedded, Number.isInteger(input) ? { input: Number(input), output: 0 } : undefined];
      });
    },
  };
  return wrapEmbeddingModel({ model, middleware });
}
