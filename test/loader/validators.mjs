/**
 * Takes the place of the build's precompiled validators in unit tests, so that a schema is compiled once per
 * process, and not once per server.
 */
import AjvCompiler from "@fastify/ajv-compiler";
import { validatorOptions } from "../../src/server/edge/http/schema-compiler.ts";

const bySchema = new Map();
let compile;

export const builtValidators = {
  get: (text) => () => {
    compile ??= AjvCompiler()({}, { customOptions: validatorOptions });
    if (!bySchema.has(text)) bySchema.set(text, compile({ schema: JSON.parse(text) }));
    return bySchema.get(text);
  },
};
