import { NestFactory } from "@nestjs/core";
import { setDefaultBackendFactory } from "bullmq";
import { createBackendFactory } from "quorumq/bullmq";
import { AppModule } from "./app.module.ts";

// This is the only line that an application on Redis lacks.
setDefaultBackendFactory(
  createBackendFactory(process.env["QUORUMQ_URL"] ?? "http://localhost:8080"),
);

const app = await NestFactory.create(AppModule);
app.enableShutdownHooks();
await app.listen(Number(process.env["PORT"] ?? 3000), "127.0.0.1");
console.log(`listening on ${await app.getUrl()}`);
