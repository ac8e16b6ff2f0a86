/**
 * Searches every schedule of three replicas for a few seconds; `npm run test:exhaustive` searches
 * longer.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { iterations } from "../../../prerequisites.ts";
import { searchPlanted } from "./exhaustive/plant.ts";
import { largeScenarios, plantedSearches, smallScenarios } from "./exhaustive/scenarios.ts";
import { search } from "./exhaustive/search.ts";

/** Enough states to search the small scenarios completely. */
const statesOfSmall = 30_000;
const statesOfLarge = iterations(15_000);
const statesOfPlanted = 20_000;
const mistakes = ["B1", "B2", "B13", "B14"];

for (const scenario of smallScenarios(statesOfSmall)) {
  test(`no schedule breaks a guarantee: ${scenario.name}, completely`, () => {
    const { broken, trace, isComplete } = search(scenario);
    assert.equal(broken, "", trace.join("\n"));
    assert.ok(isComplete);
  });
}

for (const scenario of largeScenarios(statesOfLarge)) {
  test(`no schedule breaks a guarantee: ${scenario.name}, first ${statesOfLarge} states`, () => {
    const { broken, trace } = search(scenario);
    assert.equal(broken, "", trace.join("\n"));
  });
}

for (const planted of plantedSearches(statesOfPlanted)) {
  if (!mistakes.includes(planted.id)) continue;
  test(`some schedule reveals the planted bug ${planted.id}`, async () => {
    const { broken, trace } = await searchPlanted(planted);
    assert.notEqual(broken, "");
    assert.ok(trace.length > 3, "the trace shows how");
  });
}
