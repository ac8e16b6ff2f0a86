/**
 * The task definitions that produce.ts and work.ts share. They take their types from the handlers,
 * so that the examples need no library. An application would add `payload` and `result` schemas.
 */
import { defineTask, FailTask, RetryTask } from "quorumq";

export const sendMail = defineTask({
  name: "mail",
  /** The return value becomes the task's result. */
  handler({ to, subject }: { readonly to: string; readonly subject: string }, { task }) {
    // A permanent failure: retrying cannot help.
    if (!to.includes("@"))
      throw new FailTask(`"${to}" is not an email address`, { result: { to } });
    // Retry with an explicit delay. Any other error is retried with the queue's backoff.
    if (to.endsWith("@busy.example.org") && task.attempt === 1) {
      throw new RetryTask("the mail server is busy", { delaySeconds: 0 });
    }
    return { sent: subject };
  },
});

export const thumbnail = defineTask({
  name: "thumbnail",
  options: { timeLimitSeconds: "1m" },
  async handler(
    payload: { readonly image: string; readonly width?: number },
    { abortSignal, progress },
  ) {
    for (let part = 1; part <= 3; part++) {
      // Aborted when the task is canceled, its lease is lost, or the worker must stop.
      abortSignal.throwIfAborted();
      await new Promise((resolve) => setImmediate(resolve));
      progress(part / 3);
    }
    return { image: payload.image, width: payload.width ?? 200 };
  },
});
