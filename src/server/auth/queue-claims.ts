type Queues = readonly string[] | null;

/** Returns the queues that both `queues` and codeQ's `eventTypes` allow. Null means all. */
export function queuesOfClaims(read: (name: string) => Queues): Queues {
  const [queues, codeq] = [read("queues"), read("eventTypes")];
  return queues && codeq ? queues.filter((queue) => codeq.includes(queue)) : (queues ?? codeq);
}
