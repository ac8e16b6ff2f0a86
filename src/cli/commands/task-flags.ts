/** The flags that are fields of requests, for `quorumq enqueue` and `quorumq task`. */
import { requestFlags } from "../request-flags.ts";

export const taskFlags = {
  create: requestFlags("createTask", "queue", "payload", "externalId"),
  update: requestFlags("updateTask", "payload"),
  list: requestFlags("listTasks", "order", "limit", "cursor", "payloadBytes"),
  errors: requestFlags("listTaskErrors"),
  cleanup: requestFlags("cleanUp"),
  signal: requestFlags("signalTask", "name", "payload"),
  cancel: requestFlags("cancelTask"),
  retry: requestFlags("retryTask"),
};
