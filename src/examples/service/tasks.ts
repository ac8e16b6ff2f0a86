/** The shop's background tasks. */
import { type Client, defineTask } from "quorumq";
import { z } from "zod";
import { backend } from "./backend.ts";

export const customerSchema = z.object({ email: z.email() });
export const paymentSchema = z.object({ id: z.string(), customer: z.string(), cents: z.int() });

/** Retries after 1, 2, 4 and 8 hours, and then every 12 hours. */
export const sendWelcome = defineTask({
  name: "welcome-mail",
  payload: customerSchema,
  options: {
    maxAttempts: 8,
    backoffPolicy: "exponential",
    backoffSeconds: "1h",
    backoffMaxSeconds: "12h",
  },
  handler: ({ email }) => backend.sendMail(email, "Welcome!"),
});

const sendReport = defineTask({
  name: "report",
  payload: customerSchema,
  schedules: {
    nightly: {
      cron: "0 2 * * *",
      timeZone: "Europe/Berlin",
      payload: { email: "owner@shop.example" },
    },
  },
  handler: ({ email }, { task }) => backend.sendMail(email, `Sales until ${task.scheduledAt}`),
});

export const bookPayment = defineTask({
  name: "payments",
  payload: paymentSchema,
  options: ({ id, customer }) => ({ idempotencyKey: `payment-${id}`, fairnessKey: customer }),
  queue: { ordered: true },
  handler: ({ customer, cents }) => backend.bookPayment(customer, cents),
});

const exportOrders = defineTask({
  name: "export-orders",
  payload: customerSchema,
  result: z.object({ url: z.url() }),
  limit: { concurrency: 2 },
  async handler({ email }, { task, progress }) {
    for (let month = 1; month <= 12; month++) {
      await backend.exportOrders(email, month);
      progress(month / 12, `month ${month} of 12`);
    }
    return { url: `https://shop.example/exports/${task.id}.csv` };
  },
});

const sendExport = defineTask({
  name: "export-mail",
  payload: customerSchema,
  after: { orders: exportOrders },
  handler: ({ email }, { results }) => backend.sendMail(email, `Download ${results.orders.url}`),
});

export const tasks = [sendWelcome, sendReport, bookPayment, exportOrders, sendExport];

/** Exports a customer's orders, and then mails the link. */
export function startExport(client: Client, id: string, email: string) {
  return client.workflows.create({
    id,
    tasks: { orders: exportOrders.with({ email }), mail: sendExport.with({ email }) },
  });
}

/** Returns the state of an export, and the completed fraction of its long task. */
export async function getExport(client: Client, id: string) {
  const { state, tasks } = await client.workflows.get(id);
  const orders = tasks.find(({ name }) => name === "orders");
  const task = orders && (await client.tasks.get(orders.taskId));
  return { state, progress: task?.state === "completed" ? 1 : (task?.progress ?? 0) };
}
