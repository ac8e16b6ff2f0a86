import { externalTaskId } from "../../router/keyed-ids.ts";
import type { Feature } from "../feature.ts";
import { transactionsModule } from "./commands.ts";
import { eventLogModule } from "./event-commands.ts";
import { claimableQuery, eventLogQuery } from "./event-queries.ts";
import { eventLogRoutes } from "./event-routes.ts";
import { grantQuery } from "./grant-queries.ts";
import { findBlockedRepeats } from "./health.ts";
import { heldValuesModule } from "./held-values.ts";
import {
  isSingleShardQuery,
  queueCapacityQuery,
  queueReadQuery,
  queueTasksQuery,
} from "./queries.ts";
import { repeatPageQuery } from "./repeat-queries.ts";
import { createRepeatsModule } from "./repeats.ts";
import { transactionRoutes } from "./routes.ts";
import { sectionsModule } from "./section-module.ts";
import { sectionCountQuery, sectionPageQuery } from "./section-queries.ts";
import { sectionRoutes } from "./section-routes.ts";
import { TransactionService } from "./service.ts";
import { checkSingleShard } from "./settings-rules.ts";
import { trimFinishedModule } from "./trim-commands.ts";
import { valuesModule } from "./value-commands.ts";
import { valuePageQuery, valuesQuery } from "./value-queries.ts";

export const transactionsFeature: Feature<TransactionService> = {
  name: "transactions",
  modules: [
    sectionsModule,
    eventLogModule,
    trimFinishedModule,
    transactionsModule,
    valuesModule,
    heldValuesModule,
    createRepeatsModule(externalTaskId),
  ],
  queries: [
    isSingleShardQuery,
    queueCapacityQuery,
    queueReadQuery,
    sectionPageQuery,
    sectionCountQuery,
    eventLogQuery,
    claimableQuery,
    valuesQuery,
    valuePageQuery,
    repeatPageQuery,
    queueTasksQuery,
    grantQuery,
  ],
  checkQueueSettings: checkSingleShard,
  async checkHealth({ shards }) {
    const led = shards.routes.replicas().filter(({ leads }) => leads);
    return led.flatMap(({ state }) => findBlockedRepeats(state));
  },
  createService: (context) => new TransactionService(context),
  routes: [...sectionRoutes, ...transactionRoutes, ...eventLogRoutes],
};
