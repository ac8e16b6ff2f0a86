/**
 * Takes the place of the build's precompiled validators in unit tests, so that a schema is compiled once per
 * process, and not once per server.
 */
import AjvCompiler from "@fastify/ajv-compiler";
import { validatorOptions } from "../../src/server/edge/http/schema-compiler.ts";

const bySchema = new Map();
let compile;

function validatorOf(text) {
  compile ??= AjvCompiler()({}, { customOptions: validatorOptions });
  if (!bySchema.has(text)) bySchema.set(text, compile({ schema: JSON.parse(text) }));
  return bySchema.get(text);
}

/** Like the build's map, this has only object schemas. The server compiles any other itself. */
export const builtValidators = {
  get: (text) => (text.startsWith("{") ? () => validatorOf(text) : undefined),
};
