/**
 * Loaders of precompiled validators, keyed by the JSON of their schema. `npm run build` replaces
 * this file with the code that Ajv generates for all request bodies (deploy/build/validators.mjs).
 * When running from the sources, the map is empty.
 */
export const builtValidators: ReadonlyMap<string, () => unknown> = new Map();
