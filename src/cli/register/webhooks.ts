/** Commands about webhooks. */
import type { Registry } from "../registry.ts";

interface SecretFlags {
  readonly rotate?: boolean;
}

export function registerWebhooks({ program, act }: Registry): void {
  program
    .command("webhook")
    .description("manage the webhook signing secret (admin)")
    .command("secret")
    .description("print the secret that signs the webhooks of the token's tenant")
    .option("--rotate", "rotate the secret first; the previous one also signs for a day")
    .action(
      act<SecretFlags>(async (session, _, { rotate }) => {
        const client = await session.client();
        const found = await (rotate ? client.webhooks.rotateSecret() : client.webhooks.getSecret());
        session.output.print(found, () => [found.secret]);
      }),
    );
}
