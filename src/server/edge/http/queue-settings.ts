/** Checks a queue's settings, and changes them in a way that depends on the current ones. */

import { queueSettingsBody } from "../../../common/api/schemas/queues.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type Precondition, queueSettingsETag } from "../../../common/base/settings-etag.ts";
import {
  copyTargetOf,
  type QueueSettings,
  weightsOf,
} from "../../../common/base/task/queue-settings.ts";
import { requireCallableUrl } from "./fields.ts";
import { checkChangedFields, namedFieldsOf } from "./named-fields.ts";
import type { HttpCall } from "./route.ts";
import { fieldError } from "./validation.ts";

/** Each conflict means that another request succeeded, so this many can run at once. */
const editAttemptsMax = 16;

const namedSettings = namedFieldsOf(queueSettingsBody, "queue settings");

/** Runs a read-modify-write of the queue's settings, again if another request changed them. */
export async function editQueueSettings<T>(
  call: HttpCall,
  queue: string,
  edit: (current: QueueSettings, unchanged: Precondition) => Promise<T>,
): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    const current = await call.deps.admin.queueSettings(call.tenant, queue);
    try {
      return await edit(current, [queueSettingsETag(current)]);
    } catch (error) {
      const isConflict = error instanceof QueueError && error.code === "precondition_failed";
      if (!isConflict || attempt === editAttemptsMax) throw error;
    }
  }
}

/**
 * Checks that the token may name every limit, queue and URL that a change adds or removes.
 * @throws QueueError permission_denied, invalid_argument
 */
export function checkSettingsChange(call: HttpCall, before: QueueSettings, after: QueueSettings) {
  checkChangedFields(call.identity, namedSettings, before, after);
}

/** @throws QueueError invalid_argument */
export function checkSettings(call: HttpCall, queue: string, settings: QueueSettings): void {
  const { keyWeights = [], copyTo = [] } = settings;
  if ((weightsOf(settings)?.size ?? 0) < keyWeights.length) {
    throw fieldError("keyWeights", "names a key twice");
  }
  requireCallableUrl(call, settings.webhook, "webhook");
  if (settings.onFailure !== undefined && settings.ordered === undefined) {
    throw fieldError("onFailure", "requires ordered");
  }
  const targets = copyTo.map((text) => copyTargetOf(text).queue);
  if (targets.includes(queue)) throw fieldError("copyTo", "names the queue itself");
  if (new Set(targets).size < targets.length) throw fieldError("copyTo", "names a queue twice");
}
