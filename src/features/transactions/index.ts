import type { Feature } from "../feature.ts";
import { queueTasksQuery } from "./queries.ts";
import { transactionRoutes } from "./routes.ts";
import { TransactionService } from "./service.ts";

export const transactionsFeature: Feature<TransactionService> = {
  name: "transactions",
  modules: [],
  queries: [queueTasksQuery],
  createService: (context) => new TransactionService(context),
  routes: [...transactionRoutes],
};
