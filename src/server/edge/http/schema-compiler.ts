/**
 * Provides the routes' validators. Compiling a schema blocks the node for up to 20 ms, so the build
 * precompiles them all. When running from the sources, each schema is compiled on first use.
 */

import AjvCompiler, { type BuildCompilerFromPool } from "@fastify/ajv-compiler";
import { forDialect } from "../../../common/api/schemas/common.ts";
import { builtValidators } from "./built-validators.ts";
import { pathsOf, type RouteSpec } from "./route.ts";

type Compile = ReturnType<BuildCompilerFromPool>;
type Validator = ReturnType<Compile>;

/** Ajv's options. Validation never modifies a body. */
export const validatorOptions = {
  coerceTypes: false,
  removeAdditional: false,
  useDefaults: false,
  allErrors: false,
  // A test validates the schemas themselves.
  validateSchema: false,
} as const;

/** Returns Fastify's validator compiler. Routes with the same schema share one validator. */
export function createValidators(): Compile {
  const bySchema = new Map<string, Validator>();
  let compile: Compile | null = null;
  const load = (route: Parameters<Compile>[0], text: string): Validator => {
    const built = builtValidators.get(text);
    if (built) return built() as Validator;
    compile ??= AjvCompiler()({}, { customOptions: validatorOptions });
    return compile(route);
  };
  return (route) => {
    const text = JSON.stringify((route as { readonly schema?: unknown }).schema);
    const validator = bySchema.get(text) ?? onFirstUse(() => load(route, text));
    bySchema.set(text, validator);
    return validator;
  };
}

function onFirstUse(load: () => Validator): Validator {
  let check: Validator | null = null;
  const validator = ((value: unknown) => {
    check ??= load();
    const isValid = check(value);
    // Fastify reads the errors from the function that it called.
    validator.errors = check.errors ?? null;
    return isValid;
  }) as Validator;
  return validator;
}

/** Returns the distinct schemas that validate the requests of `routes`, as JSON. */
export function requestSchemasOf(routes: readonly RouteSpec[]): readonly string[] {
  const derived = routes.flatMap((route) => {
    const schemas = [route.body, route.item].filter((one) => one !== undefined);
    return pathsOf(route).flatMap(([, dialect]) => schemas.map((one) => forDialect(one, dialect)));
  });
  return [...new Set(derived.map((schema) => JSON.stringify(schema)))];
}
