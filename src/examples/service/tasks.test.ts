import { createTestServer, type TestServer } from "quorumq-server/testing";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { backend } from "./backend.ts";
import { bookPayment, getExport, sendWelcome, startExport, tasks } from "./tasks.ts";

vi.mock("./backend.ts");
const { sendMail, bookPayment: book } = vi.mocked(backend);
let server: TestServer;

beforeEach(async () => {
  vi.resetAllMocks();
  server = await createTestServer({ tasks, startAt: "2030-06-01T12:00:00Z" });
});

afterEach(() => server.close());

test("a welcome mail fails four times over a day, and then succeeds", async () => {
  let failures = 0;
  sendMail.mockImplementation(async (to) => {
    if (to === "ada@example.org" && failures++ < 4) throw new Error("SMTP 451");
  });
  const handle = await server.client.tasks.enqueue(sendWelcome, { email: "ada@example.org" });

  await server.advance("1d");

  expect(await handle.get()).toMatchObject({ state: "completed", attempts: 5 });
});

test("the report is sent every night at 02:00 in Berlin", async () => {
  await server.advance("2d");

  expect(sendMail.mock.calls.map(([, text]) => text)).toEqual([
    "Sales until 2030-06-02T00:00:00.000Z",
    "Sales until 2030-06-03T00:00:00.000Z",
  ]);
});

test("a customer's payments are booked once and in order, also after a failure", async () => {
  book.mockRejectedValueOnce(new Error("deadlock"));
  for (const cents of [100, 200, 200, 300]) {
    await server.client.tasks.enqueue(bookPayment, { id: `p-${cents}`, customer: "ada", cents });
  }

  await server.advance("1m");

  expect(book.mock.calls.map(([, cents]) => cents)).toEqual([100, 100, 200, 300]);
});

test("an export ends with a mail that has its link", async () => {
  await startExport(server.client, "e-1", "ada@example.org");
  expect(await getExport(server.client, "e-1")).toEqual({ state: "active", progress: 0 });

  await server.drain();

  expect(await getExport(server.client, "e-1")).toEqual({ state: "completed", progress: 1 });
  expect(sendMail).toHaveBeenCalledWith("ada@example.org", expect.stringContaining(".csv"));
});
