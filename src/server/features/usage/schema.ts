import Type from "typebox";
import { apiField, missingShardsField, namedObject } from "../../../common/api/schemas/common.ts";

function quotaUse(used: string, setting: string) {
  return Type.Object({
    used: apiField.count(used),
    max: Type.Union([Type.Integer(), Type.Null()], {
      description: `The quota (${setting}); null if there is none`,
    }),
  });
}

export const usageSchema = namedObject("Usage", {
  tasks: quotaUse("Unfinished and failed tasks", "tenants.tasks"),
  storedBytes: quotaUse("Bytes of everything that the tenant stores", "tenants.storedBytes"),
  missingShards: missingShardsField,
});
