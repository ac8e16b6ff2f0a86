/** Changes a queue's settings in a way that depends on the current ones. */
import { queueSettingsBody } from "../../../common/api/schemas/queues.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type Precondition, queueSettingsETag } from "../../../common/base/settings-etag.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { checkChangedFields, namedFieldsOf } from "./named-fields.ts";
import type { HttpCall } from "./route.ts";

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
