import { setTimeout as sleep } from "node:timers/promises";
import {
  InjectQueue,
  OnQueueEvent,
  Processor,
  QueueEventsHost,
  QueueEventsListener,
  WorkerHost,
} from "@nestjs/bullmq";
import { Body, Controller, type OnApplicationBootstrap, Post } from "@nestjs/common";
import { type Job, type Queue, UnrecoverableError } from "bullmq";

interface Mail {
  readonly id: string;
  readonly to: string;
}

@Controller("mails")
export class MailController {
  constructor(@InjectQueue("mail") private readonly queue: Queue<Mail>) {}

  /** A repeated request with the same id adds no second job. */
  @Post()
  async send(@Body() mail: Mail) {
    const job = await this.queue.add("welcome", mail, { jobId: mail.id });
    return { id: job.id };
  }
}

@Processor("mail", { concurrency: 10 })
export class MailProcessor extends WorkerHost {
  async process(job: Job<Mail>) {
    const { to } = job.data;
    if (!to.includes("@")) throw new UnrecoverableError(`${to} is not an address`);
    await job.log(`sending to ${to}`);
    // A real application would call its mail service here.
    await sleep(20);
    await job.updateProgress(100);
    return { sentTo: to };
  }
}

/** Receives the events of all workers, in whichever process they run. */
@QueueEventsListener("mail")
export class MailEvents extends QueueEventsHost implements OnApplicationBootstrap {
  async onApplicationBootstrap() {
    await this.queueEvents.waitUntilReady();
  }

  @OnQueueEvent("added")
  onAdded({ jobId }: { jobId: string }) {
    console.log(`mail ${jobId}: added`);
  }

  @OnQueueEvent("progress")
  onProgress({ jobId, data }: { jobId: string; data: number }) {
    console.log(`mail ${jobId}: ${data}%`);
  }

  @OnQueueEvent("completed")
  onCompleted({ jobId, returnvalue }: { jobId: string; returnvalue: { sentTo: string } }) {
    console.log(`mail ${jobId}: sent to ${returnvalue.sentTo}`);
  }

  @OnQueueEvent("failed")
  onFailed({ jobId, failedReason }: { jobId: string; failedReason: string }) {
    console.log(`mail ${jobId}: failed: ${failedReason}`);
  }
}
