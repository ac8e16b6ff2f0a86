import { BullMQAdapter } from "@bull-board/api/bullMQAdapter";
import { ExpressAdapter } from "@bull-board/express";
import { BullBoardModule } from "@bull-board/nestjs";
import { BullModule } from "@nestjs/bullmq";
import { Module } from "@nestjs/common";
import { MailController, MailEvents, MailProcessor } from "./mail.ts";

@Module({
  imports: [
    // BullMQ requires this option, and QuorumQ's backend ignores it.
    BullModule.forRoot({ connection: { host: "localhost", port: 6379 } }),
    BullModule.registerQueue({
      name: "mail",
      defaultJobOptions: {
        attempts: 3,
        backoff: { type: "exponential", delay: 1000 },
        removeOnComplete: 10_000,
      },
    }),
    // This release of the adapter has its own copy of bull-board's types, hence the cast.
    BullBoardModule.forRoot({ route: "/queues", adapter: ExpressAdapter as never }),
    BullBoardModule.forFeature({ name: "mail", adapter: BullMQAdapter }),
  ],
  controllers: [MailController],
  providers: [MailProcessor, MailEvents],
})
export class AppModule {}
