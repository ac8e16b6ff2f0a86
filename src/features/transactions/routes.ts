/** HTTP routes that change and read a single-shard queue. */
import type { HttpRoute } from "../../edge/http/route.ts";
import type { TransactionService } from "./service.ts";

export const transactionRoutes: HttpRoute<TransactionService>[] = [];
