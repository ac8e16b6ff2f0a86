import type { Admission } from "../../../../src/server/router/admission.ts";

/** An admission step that rejects nothing, for tests that replace the router. */
export const admitAll: Pick<Admission, "submit"> = {
  submit: (target, command, bytes, callback) => target.submit(command, bytes, callback),
};
