/** `quorumq profile`: manages the profiles that ../profiles.ts stores. */
import { resolve } from "node:path";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { readToken } from "../inputs.ts";
import { type Profile, Profiles } from "../profiles.ts";
import type { CliSession, GlobalFlags } from "../session.ts";

export interface ProfileFlags extends GlobalFlags {
  readonly tokenStdin?: boolean;
}

export async function runProfile(
  session: CliSession,
  verb: "set" | "use" | "get" | "delete" | "list",
  args: readonly string[],
  flags: ProfileFlags,
): Promise<number> {
  const { output, terminal } = session;
  const profiles = new Profiles(terminal.env);
  const name = args[0] ?? "";
  switch (verb) {
    case "set":
      profiles.write(name, await profileOf(session, flags));
      output.print({ profile: name }, () => []);
      break;
    case "use":
      profiles.use(name);
      output.print({ current: name }, () => []);
      break;
    case "delete":
      profiles.remove(name);
      output.print({ removed: name }, () => []);
      break;
    case "get": {
      const shown = masked(profiles.read(name));
      output.print({ name, ...shown }, () => output.fields(Object.entries(shown)));
      break;
    }
    case "list": {
      const current = profiles.current();
      const names = profiles.list();
      output.print({ profiles: names, current: current ?? null }, () =>
        names.map((each) => (each === current ? `${each} *` : each)),
      );
      break;
    }
  }
  return cliExitCodes.ok;
}

async function profileOf(session: CliSession, flags: ProfileFlags): Promise<Profile> {
  const { url, tokenFile, tokenStdin, tlsCa, tlsCert, tlsKey } = flags;
  if (tokenFile !== undefined && tokenStdin === true) {
    throw usageError("--token-stdin: cannot be used with --token-file");
  }
  if (tokenFile === "-")
    throw usageError("--token-file: must be a path; use --token-stdin to store the token itself");
  if ((url ?? tokenFile) === undefined && tokenStdin !== true) {
    throw usageError("profile: needs one of --url, --token-file, --token-stdin");
  }
  return {
    ...(url !== undefined && { url }),
    ...(tokenFile !== undefined && { tokenFile: resolve(tokenFile) }),
    ...(tlsCa !== undefined && { tlsCa: resolve(tlsCa) }),
    ...(tlsCert !== undefined && { tlsCert: resolve(tlsCert) }),
    ...(tlsKey !== undefined && { tlsKey: resolve(tlsKey) }),
    ...(tokenStdin === true && { token: await readToken(session.terminal, "-") }),
  };
}

function masked(profile: Profile): Profile {
  return profile.token === undefined ? profile : { ...profile, token: "***" };
}
